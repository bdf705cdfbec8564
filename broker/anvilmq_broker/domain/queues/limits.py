"""Configurable limits that the store enforces inside a transaction."""

from typing import Final

import msgspec

from anvilmq_broker.domain.errors import Rejection

MAX_ATTEMPTS: Final = 1_000
MAX_STALLED: Final = 100
_RETRY_AFTER_MS: Final = 1_000


class Limits(msgspec.Struct, frozen=True):
    """Limits on the size of queues and flows.

    Attributes:
        max_queue_jobs: Maximum number of unfinished jobs per queue. Use 0 for no limit.
        max_flow_depth: Maximum number of levels in a flow.
        max_flow_nodes: Maximum number of jobs in a flow.
        max_payload_bytes: Maximum size of a payload rendered from a template.
        max_events: Maximum number of events to keep. A commit's events are removed together once
            its first is over the limit.
        max_tick_history: Maximum number of old records and daily counts of ticks (rule 6.15).
    """

    max_queue_jobs: int = 0
    max_flow_depth: int = 10
    max_flow_nodes: int = 1_000
    max_payload_bytes: int = 1 << 20
    max_events: int = 1_000_000
    max_tick_history: int = 500_000


NONE: Final = Limits()
"""The default limits, under which queues are unbounded."""


def queue_full(queue: str, limit: int) -> Rejection:
    """Reject a job because its queue has reached its own size limit or the broker's."""
    return Rejection(
        "QUEUE_FULL",
        f"queue {queue!r} is at its limit of {limit} unfinished jobs; "
        "retry later, or raise the queue's max_jobs or ANVILMQ_MAX_QUEUE_JOBS",
        metadata={"queue": queue, "limit": str(limit)},
        retry_after_ms=_RETRY_AFTER_MS,
    )
