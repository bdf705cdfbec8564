"""Messages for the engine's timers, retention and server information."""

import msgspec

from anvilmq_broker.domain.messages.common import JobRef, LeaseRef


class Handover(JobRef, frozen=True):
    """A job that a worker has returned for lack of a handler (rule 1.7).

    Attributes:
        token: The lease that the worker released.
        due_by_ms: When that release's delay ends at the latest. A later time has another cause.
    """

    token: str
    due_by_ms: int


class Reap(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """Apply expired timers. Each entry is checked against the stored job, so stale ones are
    ignored. Returns Done.

    Attributes:
        stalled: Leases that expired (rule 1.5).
        timed_out: Attempts that exceeded their timeout (rule 1.4).
        expired: Jobs that did not start before their expiry time (rule 1.9).
        parked: Jobs that a worker returned with a delay that has now passed (rule 1.7).
        undelivered: Claims that were never sent to the worker and must be undone.
        abandoned: Leases that a worker did not resume when it reconnected (rule 1.7).
        stall_limits: By lease token, the stall limits that the workers declared (rule 1.19).
        restored: Leases that were active in a restored backup.
        stoppable: The tokens in `timed_out` whose workers will report that the handler has stopped.
        handed_over: Returned jobs that stop waiting, because another worker has room for them.
        disconnected: By token in `timed_out`, the time that an absent worker's lease has left.
    """

    stalled: list[LeaseRef] = []
    timed_out: list[LeaseRef] = []
    expired: list[JobRef] = []
    parked: list[JobRef] = []
    undelivered: list[LeaseRef] = []
    abandoned: list[LeaseRef] = []
    stall_limits: dict[str, int] = {}
    restored: list[LeaseRef] = []
    stoppable: list[str] = []
    handed_over: list[Handover] = []
    disconnected: dict[str, int] = {}


class Trim(msgspec.Struct, frozen=True, array_like=True, tag=1_101):
    """Apply the retention counts of jobs that have just finished (rule 1.18). Returns Done.

    Attributes:
        counts: A queue, a terminal state, and how many of its jobs to keep.
        jobs: The numbers of jobs that have a count of 0.
        runs: Like `counts`, for the flows of the scheduler whose name comes last.
    """

    counts: list[tuple[str, int, int]] = []
    jobs: list[int] = []
    runs: list[tuple[str, int, int, str]] = []


class Prune(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """Delete rows that are past their retention (rule 1.12). Returns Pruned.

    `limit` applies separately to each kind of row, so that a backlog of one kind does not delay the
    others. With `free_space`, the oldest history that has only the default retention is also
    deleted if space is low.
    """

    limit: int = 500
    free_space: bool = False


class Pruned(msgspec.Struct, frozen=True, array_like=True, tag=107):
    """The outcome of a pruning pass, or of a part of one.

    Attributes:
        jobs: The number of jobs that were deleted because their retention had ended.
        rows: The number of expired rows of all kinds that were deleted or pinned.
        more: Whether another Prune has work to do.
        early: The number of completed jobs that were deleted for space.
        early_events: The number of events that were deleted for space.
        old_failures: The number of old failures that were deleted for space.
    """

    jobs: int = 0
    rows: int = 0
    more: bool = False
    early: int = 0
    early_events: int = 0
    old_failures: int = 0

    def __add__(self, other: Pruned) -> Pruned:
        return Pruned(
            jobs=self.jobs + other.jobs,
            rows=self.rows + other.rows,
            more=self.more or other.more,
            early=self.early + other.early,
            early_events=self.early_events + other.early_events,
            old_failures=self.old_failures + other.old_failures,
        )


class FollowClock(msgspec.Struct, frozen=True, array_like=True, tag=27):
    """Shift relative job deadlines after the wall clock was set back by `back_ms`. Returns Done."""

    back_ms: int


class ResumeBroker(msgspec.Struct, frozen=True, array_like=True, tag=510):
    """End the hold that a restore began (rule 8.7). Returns ResumedBroker."""


class ResumedBroker(msgspec.Struct, frozen=True, array_like=True, tag=511):
    """Whether the broker was on hold."""

    resumed: bool


class StoreRestartGraces(msgspec.Struct, frozen=True, array_like=True, tag=1_210):
    """Replace the stored grace periods, given by lease token (rule 1.24). Returns Done."""

    periods_ms: dict[str, int]


class EndRestartGraces(msgspec.Struct, frozen=True, array_like=True, tag=1_211):
    """Delete the stored grace periods of the leases with these tokens. Returns Done."""

    tokens: list[str]


class GetInfo(msgspec.Struct, frozen=True, array_like=True, tag=57):
    """Get information about the engine. Returns Info."""


class Info(msgspec.Struct, frozen=True, array_like=True, tag=157):
    """The engine's part of the GetServerInfo response. `durability` is 1 for full or 2 for relaxed.

    `maintenance_reason` is None outside maintenance mode.
    """

    now_ms: int
    schema_version: int
    durability: int
    maintenance_reason: str | None = None
    restore_held_at_ms: int = 0
