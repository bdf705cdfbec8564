"""Handlers with a single attempt, so that a retry cannot hide a broken connection."""

from django.db import transaction
from django.db.models import F
from shop import app
from shop.models import Order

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


def place_orders():
    """Commit one order with its job, and roll another one back."""
    for rolled_back in (True, False):
        with transaction.atomic():
            django_outbox.add(ship, Order.objects.create().pk)
            transaction.set_rollback(rolled_back)
