"""The project's tasks."""

from celery import shared_task


@shared_task(bind=True)
def price(self, cents):
    if self.request.retries < 2:
        raise self.retry(exc=ConnectionError("refused"), countdown=0.1)
    return cents


@shared_task
def total(prices):
    return sum(prices)


@shared_task
def charge():
    raise ValueError("card declined")


@shared_task
def remind(source):
    return source
