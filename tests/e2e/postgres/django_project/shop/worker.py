"""The worker's entry point."""

from shop import app

from anvilmq.contrib.django import setup
from anvilmq.contrib.django_outbox import add_relay

setup(app)
add_relay(app)
