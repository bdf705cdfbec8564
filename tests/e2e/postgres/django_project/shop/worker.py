"""The worker's entry point."""

from anvilmq.contrib.django import setup
from shop import app

setup(app)
