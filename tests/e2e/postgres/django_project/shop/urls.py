"""A view that creates 20 orders in one transaction."""

from django.db import transaction
from django.http import HttpResponse
from django.urls import path
from shop.jobs import ship
from shop.models import Order

from anvilmq.contrib.django import add_on_commit


@transaction.atomic
def create_orders(request, outcome):
    for order in Order.objects.bulk_create(Order() for _ in range(20)):
        add_on_commit(ship, order.pk)
    transaction.set_rollback(outcome == "rollback")
    return HttpResponse()


urlpatterns = [path("<outcome>", create_orders)]
