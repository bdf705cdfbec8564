"""Messages for inspecting and controlling groups (rule 3.5). The commands also work on a group that
has no jobs.
"""

import msgspec

from anvilmq_broker.domain.messages.common import JobRef, Value
from anvilmq_broker.domain.messages.jobs import Wait
from anvilmq_broker.domain.queues.rate_limit import RateLimit


class GroupRecord(Value, frozen=True):
    """A group as returned by queries, with its effective limits.

    Attributes:
        head: The job that starts next, if any.
        pending: Number of unfinished jobs that are not active.
        head_age_ms: How long the head has been due.
    """

    group_id: str
    head: JobRef | None
    head_wait: Wait | None
    pending: int
    active: int
    head_age_ms: int
    paused: bool
    halted_by: JobRef | None
    concurrency: int
    rate_limit: RateLimit


class PauseGroup(msgspec.Struct, frozen=True, array_like=True, tag=300):
    """Stop starting the group's jobs. Returns Done."""

    queue: str
    group_id: str


class Blocks(Value, frozen=True):
    """The pause and the failed job that keep a group from running."""

    paused: bool
    halted_by: JobRef | None


class ResumeGroup(msgspec.Struct, frozen=True, array_like=True, tag=301):
    """Resume a group that was paused by a client or halted by a failed job. Returns Done."""

    queue: str
    group_id: str
    confirmed: Blocks | None = None


class UpdateGroup(msgspec.Struct, frozen=True, array_like=True, tag=302):
    """Override the queue's group limits. None keeps a limit, and 0 restores the queue's. Returns
    GroupFound.
    """

    queue: str
    group_id: str
    concurrency: int | None = None
    rate_limit: RateLimit | None = None


class LimitGroup(msgspec.Struct, frozen=True, array_like=True, tag=303):
    """Start none of the group's jobs for `duration_ms`, which replaces any earlier duration.
    Returns LimitedGroup.
    """

    queue: str
    group_id: str
    duration_ms: int


class GetGroup(msgspec.Struct, frozen=True, array_like=True, tag=304):
    """Get a group. Returns GroupFound, or rejects with GROUP_NOT_FOUND."""

    queue: str
    group_id: str


class ListGroups(msgspec.Struct, frozen=True, array_like=True, tag=305):
    """List up to `limit` groups by ID, scanning at most 10,000. Returns GroupPage."""

    queue: str
    prefix: str = ""
    blocked_only: bool = False
    limit: int = 100
    after: str | None = None
    halted_only: bool = False


class GroupFound(msgspec.Struct, frozen=True, array_like=True, tag=310):
    """The result of GetGroup or UpdateGroup."""

    group: GroupRecord


class GroupPage(msgspec.Struct, frozen=True, array_like=True, tag=311):
    """A page of groups."""

    groups: list[GroupRecord]
    next: str | None


class LimitedGroup(msgspec.Struct, frozen=True, array_like=True, tag=312):
    """When the limit ends, or 0 if it was lifted."""

    until_ms: int
