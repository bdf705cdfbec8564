"""An app whose workers treat every task as short, and keep their spare tasks."""

import math

from anvilmq._worker import dispatcher, pools
from tests.e2e.celery.tasks import app

__all__ = ["app"]

pools.SHORT_RUN_S = math.inf
pools.LONG_RUN_S = math.inf
dispatcher.MAX_PREFETCH_WAIT_S = math.inf
