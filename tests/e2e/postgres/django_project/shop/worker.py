"""The worker's entry point."""

from shop import app

from anvilmq.contrib.django import setup

setup(app)
