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
def own_transaction(job, first_statement: str) -> int:
    return job.step_sync(TWO_TRIES, transaction.atomic(insert), job, first_statement)


@app.job(queue="audits", max_attempts=1)
def step_in_transaction(job, args: None) -> None:
    with transaction.atomic():
        job.step_sync("first", insert, job)


def place_orders():
    """Commit one order with its job, and roll another one back."""
    for rolled_back in (True, False):
        with transaction.atomic():
            django_outbox.add(ship, Order.objects.create().pk)
            transaction.set_rollback(rolled_back)
