"""Adds up the figures of several queues."""

from collections.abc import Sequence
from operator import attrgetter
from typing import NamedTuple

from anvilmq_dashboard.presentation.formats import sum_counts
from anvilmq_proto.v1.queue_service_pb2 import Queue


class Totals(NamedTuple):
    """The jobs of several queues.

    Attributes:
        counts: The number of jobs in each state.
        retrying_is_capped: Whether more jobs may be retrying than were counted.
        oldest: The queue whose jobs have waited longest.
    """

    counts: dict[str, int]
    retrying: int
    retrying_is_capped: bool
    oldest: Queue


def of(queues: Sequence[Queue]) -> Totals:
    retrying = [queue for queue in queues if queue.retrying_count]
    return Totals(
        sum_counts(queue.counts for queue in queues),
        sum(queue.retrying_count for queue in retrying),
        any(queue.retrying_count_is_capped for queue in retrying),
        max(queues, key=attrgetter("oldest_waiting_age_ms"), default=Queue()),
    )
