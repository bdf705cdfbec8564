"""Handlers with a single attempt, so that a retry cannot hide a broken connection."""

from asgiref.sync import sync_to_async
from django.db import connection, transaction
from django.db.models import F
from shop import app
from shop.models import Order

from anvilmq import StepOptions, fixed
from anvilmq.contrib import django_outbox


@app.job(queue="orders", max_attempts=1)
def ship(job, order_id: int) -> None:
    assert Order.objects.filter(pk=order_id).update(shipments=F("shipments") + 1)


@app.job(queue="audits", max_attempts=1)
async def count_async(job, args: None) -> int:
    return await Order.objects.filter(shipments=1).acount()


@app.job(queue="audits", max_attempts=1)
def count(job, args: None) -> int:
    return Order.objects.filter(shipments=1).count()


TWO_TRIES = StepOptions("retried", max_attempts=2, backoff=fixed("10ms"))


def insert(job, first_statement=None) -> int:
    if first_statement and job.attempt == 1:
        connection.cursor().execute(first_statement)
    Order.objects.create()
    return Order.objects.count()


DISCONNECT = "SELECT pg_terminate_backend(pg_backend_pid())"


@app.job(queue="audits", max_attempts=1)
def reconnect(job, args: None) -> int:
    return job.step_sync(TWO_TRIES, insert, job, DISCONNECT)


@app.job(queue="audits", max_attempts=1)
async def reconnect_async(job, args: None) -> int:
    return await job.step(TWO_TRIES, sync_to_async(insert), job, DISCONNECT)


@app.job(queue="audits", max_attempts=1)
def two_steps(job, first_statement: str) -> int:
    with transaction.atomic():
        job.step_sync("first", insert, job)
        return job.step_sync(TWO_TRIES, transaction.atomic(insert), job, first_statement)


@app.job(queue="audits", attempt_timeout="5m")
def suspend_in_transaction(job, cause: str) -> None:
    with transaction.atomic():
        job.step_sync("first", insert, job)
        if cause == "backoff":
            job.step_sync(TWO_TRIES, transaction.atomic(insert), job, "SELECT 1 / 0")
        else:
            job.sleep_sync("pause", "10ms")


@app.job(queue="audits", max_attempts=1)
def suspend_after_raw_sql(job, statement: str) -> None:
    with transaction.atomic(), connection.cursor() as cursor:
        job.step_sync("raw", lambda: bool(cursor.execute(statement)))
        job.sleep_sync("pause", "10ms")


@app.job(queue="audits", max_attempts=1)
def suspend_without_loss(job, args: None) -> int:
    for rolled_back in (True, False):
        with transaction.atomic():
            job.step_sync(f"insert-{rolled_back}", insert, job)
            transaction.set_rollback(rolled_back)
    job.step_sync("own transaction", transaction.atomic(insert), job)
    with transaction.atomic():
        job.step_sync("no query", str)
        job.step_sync("read", transaction.atomic(Order.objects.count))
        job.sleep_sync("pause", "10ms")
    return Order.objects.count()


def place_orders():
    """Commit one order with its job, and roll another one back."""
    for rolled_back in (True, False):
        with transaction.atomic():
            django_outbox.add(ship, Order.objects.create().pk)
            transaction.set_rollback(rolled_back)
