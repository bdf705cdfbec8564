"""Runs Celery applications unchanged. Set `broker_url` to an anvilmq:// URL, and run `anvilmq worker celery`.

`Transport` turns each task message into a job. The worker runs the real `celery.Task` through Celery's own tracer, so
signals, base classes, canvas and the result backend work as usual.
"""

from anvilmq.contrib.celery import _commands  # noqa: F401 - it connects Celery's signals
from anvilmq.contrib.celery._transport import Transport

__all__ = ["Transport"]
