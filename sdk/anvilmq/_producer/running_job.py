"""The job that the calling code is handling. It is defined here because handles need it too."""

import functools
import logging
from contextvars import ContextVar
from typing import Any, Final

_log = logging.getLogger("anvilmq.worker")

RUNNING_JOB: Final[ContextVar[Any]] = ContextVar("anvilmq_job")


def warn_if_waiting_in_handler() -> None:
    """Warn, once per job type, that a handler is about to wait for another job's result."""
    if (job := RUNNING_JOB.get(None)) is not None:
        _warn_once(job.queue, job.name)


@functools.cache
def _warn_once(queue: str, name: str) -> None:
    _log.warning(
        "result_awaited_in_handler: %s/%s keeps its worker slot while it waits for another job, so both are stuck if no"
        " slot is free. Use job.call() instead.",
        queue,
        name,
    )
