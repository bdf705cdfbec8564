"""Renames the private name SHOP_RENAMED, as a later version of Celery might. Celery's own uses of
it keep working.
"""

import os
import sys

from celery.concurrency import asynpool

from tests.e2e.celery.tasks import app

__all__ = ["app"]

NAME = os.environ["SHOP_RENAMED"]


def read(pool):
    if sys._getframe(1).f_globals["__name__"].startswith("anvilmq"):
        raise AttributeError(NAME)
    return pool.renamed


if hasattr(asynpool, NAME):
    delattr(asynpool, NAME)
else:
    setattr(
        asynpool.AsynPool, NAME, property(read, lambda pool, value: setattr(pool, "renamed", value))
    )
