"""Which queues a token reaches: what it does not is left out of what is shown, and refuses what is done."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from fnmatch import fnmatchcase

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs.job import Job


def allowed(queue: str, patterns: Sequence[str] | None) -> bool:
    """Whether one of a token's queue patterns fits, `*` standing for any text; None allows all."""
    return patterns is None or any(fnmatchcase(queue, pattern) for pattern in patterns)


def check(jobs: Iterable[Job], patterns: Sequence[str] | None) -> Rejection | None:
    """Why nothing is done to these jobs, all of which a command concerns: the queue of one is outside the patterns."""
    outside = (it.queue for it in jobs if not allowed(it.queue, patterns))
    return next(map(rejections.queue_not_authorized, outside), None)
