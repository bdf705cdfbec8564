"""Values for the `deduplication` job option, which keeps work from being queued twice.

An ID is a string of 1 to 255 bytes, and is scoped to the queue.
"""

from datetime import datetime
from typing import Literal

import msgspec

from anvilmq import durations
from anvilmq.durations import Duration

Mode = Literal["simple", "throttle", "debounce", "keep_last_if_active"]


class Deduplication(msgspec.Struct, frozen=True):
    """A deduplication option.

    Create one with `simple`, `throttle`, `debounce` or `keep_last_if_active`.
    """

    id: str
    mode: Mode = "simple"
    ttl_ms: int = 0


class DeduplicationInfo(msgspec.Struct, frozen=True):
    """A deduplication ID that is in use.

    Attributes:
        job_id: The job that holds the ID.
        mode: The mode of the add that reserved the ID.
        expires_at: When the window ends, or None if the ID is held until the job finishes.
        pending_job_id: With `keep_last_if_active`, the job that runs next, or an empty string.
    """

    job_id: str
    mode: str
    expires_at: datetime | None
    pending_job_id: str


def simple(id: str) -> Deduplication:
    """Ignore adds with the same ID until this job finishes.

    Args:
        id: The deduplication ID.
    """
    return Deduplication(id)


def throttle(id: str, *, ttl: Duration) -> Deduplication:
    """Ignore adds with the same ID for a fixed time, even if this job finishes sooner.

    Args:
        id: The deduplication ID.
        ttl: The length of the window, from 1 ms to 30 days. Ignored adds do not extend it.
    """
    return Deduplication(id, "throttle", durations.parse_ms(ttl))


def debounce(id: str, *, ttl: Duration) -> Deduplication:
    """Delay the job, and replace it if another add with the same ID arrives in the meantime.

    Args:
        id: The deduplication ID.
        ttl: How long adds must stop before the newest job runs, from 1 ms to 30 days.
    """
    return Deduplication(id, "debounce", durations.parse_ms(ttl))


def keep_last_if_active(id: str) -> Deduplication:
    """Run one job with this ID at a time, and keep only the newest of those that have not started.

    Args:
        id: The deduplication ID.
    """
    return Deduplication(id, "keep_last_if_active")
