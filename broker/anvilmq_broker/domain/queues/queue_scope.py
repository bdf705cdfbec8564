"""Check queue names against the patterns that a token is authorized for."""

from collections.abc import Iterable, Sequence
from fnmatch import fnmatchcase

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs.job import Job


def allowed(queue: str, patterns: Sequence[str] | None) -> bool:
    """Return whether the queue matches one of the glob patterns. None allows every queue."""
    return patterns is None or any(fnmatchcase(queue, pattern) for pattern in patterns)


def check(jobs: Iterable[Job], patterns: Sequence[str] | None) -> Rejection | None:
    """Return a rejection if any of the jobs is in a queue that the patterns do not allow."""
    return check_queues((job.queue for job in jobs), patterns)


def check_queues(queues: Iterable[str], patterns: Sequence[str] | None) -> Rejection | None:
    """Return a rejection for the first queue that the patterns do not allow."""
    unauthorized = (queue for queue in queues if not allowed(queue, patterns))
    return next(map(rejections.queue_not_authorized, unauthorized), None)
