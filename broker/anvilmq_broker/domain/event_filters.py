"""Matches events against a watcher's filter."""

from anvilmq_broker.domain.events import EventSeries
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.events import EventFilter
from anvilmq_broker.domain.queues import queue_scope


def may_match(run: EventSeries, wanted: EventFilter) -> bool:
    """Return whether any of these events can match the filter.

    The filter's flow and scheduler are not checked, because that needs a database lookup.
    """
    return (
        (not wanted.kinds or run.kind in wanted.kinds)
        and (not wanted.queues or run.queue in wanted.queues)
        and (wanted.job is None or wanted.job.number in run.jobs[::3])
        and (
            not wanted.jobs
            or not wanted.jobs.isdisjoint(map(JobRef, run.jobs[::3], run.jobs[1::3], strict=True))
        )
        and queue_scope.allowed(run.queue, wanted.allowed)
    )
