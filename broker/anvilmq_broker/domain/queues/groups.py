"""The rules that decide whether and when a group's next job may start (rules 3.1 to 3.7).

A group's head is its first waiting or delayed job, by order key and then by arrival. A suspended
job is not a head: it keeps one of the group's places, and resumes in it. Only one job of a group
can be in the ready queue, so a claim never examines a blocked group.
"""

from enum import IntEnum
from typing import Final

import msgspec

from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.queues import QueueSettings
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.queues.rate_limit import RateLimit
from anvilmq_broker.domain.queues.sliding_window import Window
from anvilmq_broker.domain.state import State

MAX_CONCURRENCY: Final = 10_000
FAILURE_MEMORY_MS: Final = retention.DEFAULT.failed_ms
"""How long an empty group remembers that no job has started since a failure (rule 3.9).

By default, a filter skips the job after this time anyway, because it is an old failure.
"""


class GroupState(IntEnum):
    """A group's state as of its last change. The values are stored, and are used for counting and
    listing only.
    """

    EMPTY = 0
    """The group has no unfinished jobs and no settings, so clients do not see it."""
    NO_BACKLOG = 1
    READY = 2
    BUSY = 3
    DELAYED = 4
    PAUSED = 5
    HALTED = 6


BLOCKED: Final = frozenset(
    {GroupState.BUSY, GroupState.DELAYED, GroupState.PAUSED, GroupState.HALTED}
)


def has_lost_its_turn(job: Job) -> bool:
    """Return whether a job failed or was cancelled while its group's later jobs waited for it.

    A job of a flow that never started may have been waiting for other jobs, and so had no turn.
    """
    if not job.group_id or job.state not in (State.FAILED, State.CANCELLED):
        return False
    return job.starts > 0 or job.flow is None


def due_at(settings: QueueSettings, run_at: int, order_key: int) -> int:
    """Return when a grouped job's own delay and the queue's `ordering_delay_ms` have both passed
    (rule 3.3).
    """
    delay_ms = settings.ordering_delay_ms
    return max(run_at, order_key + delay_ms) if delay_ms else run_at


QueueEntry = tuple[int, int, int]
"""A job's number, followed by its `ready_at` and `ready_seq`."""


class Member(msgspec.Struct, frozen=True, gc=False):
    """A job of a group that is waiting to start or to resume."""

    number: int
    due_at: int


class Group(msgspec.Struct, gc=False):
    """A group's stored row, together with facts derived from its jobs.

    Attributes:
        suspended: Number of jobs that have suspended and not started again.
        resuming: The one among them that resumes next.
        queued: Number of the member that is in the ready queue, at position `queued_at` and
            `queued_seq`.
        members: Number of unfinished jobs.
        served_at: Together with `served_seq`, the back of the ready queue when the group last
            started a job.
        own_concurrency: Overrides the queue's setting, as `rate_max` and `rate_window_ms` do.
        first_failed_at: When a job first failed or was cancelled after the group's last start.
        recent_starts: The starts that count toward the rate limit, as in `Window.starts`.
    """

    settings: QueueSettings
    group_id: str
    active: int
    suspended: int
    head: int | None
    head_run_at: int
    head_order_key: int
    queued: int | None
    queued_at: int | None
    queued_seq: int | None
    members: int = 0
    state: int = 0
    served_at: int = 0
    served_seq: int = 0
    paused_at: int | None = None
    halted_at: int | None = None
    limited_until: int | None = None
    own_concurrency: int | None = None
    rate_max: int | None = None
    rate_window_ms: int | None = None
    first_failed_at: int | None = None
    recent_starts: tuple[tuple[int, int], ...] = ()
    resuming: Member | None = None

    @property
    def concurrency(self) -> int:
        return self.own_concurrency or self.settings.group_concurrency

    @property
    def rate_limit(self) -> RateLimit:
        return (
            RateLimit(self.rate_max, self.rate_window_ms or 0)
            if self.rate_max
            else self.settings.group_rate_limit
        )

    @property
    def free_places(self) -> int:
        """How many more jobs may be in progress. It is negative after the limit was lowered."""
        return self.concurrency - self.active - self.suspended

    @property
    def _window(self) -> Window:
        return Window(self.rate_limit.window_ms, self.recent_starts)

    def due_at(self, run_at: int, order_key: int) -> int:
        return due_at(self.settings, run_at, order_key)

    def next_member(self) -> Member | None:
        """Return the job that the group starts or resumes next, if it has one."""
        if self.head is None:
            return self.resuming
        head = Member(self.head, self.due_at(self.head_run_at, self.head_order_key))
        if self.resuming is None:
            return head
        # A job in progress goes first, unless that would delay the head.
        head_starts_at = max(head.due_at, self.served_at, self.rate_limited_until())
        if self.free_places > 0 and head_starts_at < self.resuming.due_at:
            return head
        return self.resuming

    def rate_limited_until(self) -> int:
        """Return when the rate limits allow the next start. The time may be in the past."""
        until = self.limited_until or 0
        if self.recent_starts and (limit := self.rate_limit.max):
            return max(until, self._window.next_start_at(limit))
        return until

    def allowance(self, now_ms: int) -> int:
        """Return how many more jobs the group's limits let start or resume now."""
        free = self.concurrency - self.active
        if limit := self.rate_limit.max:
            return min(free, limit - self._window.count(now_ms))
        return free

    def expires_at(self) -> int:
        """Return when an empty group can be forgotten, with its rate limits and its failures."""
        until = self.limited_until or 0
        if self.first_failed_at is not None and self.concurrency == 1:
            until = max(until, self.first_failed_at + FAILURE_MEMORY_MS)
        if self.recent_starts:
            return max(until, self._window.last_start_ms + self.rate_limit.window_ms)
        return until

    def record_starts(self, count: int, now_ms: int, seq: int) -> None:
        """Count starts, and move the group to the back of the ready queue (rule 3.4)."""
        self.served_at, self.served_seq = now_ms, seq
        self.first_failed_at = None
        if self.rate_limit.max:
            self.recent_starts = self._window.with_starts(count, now_ms).starts

    def refund_start(self, started_ms: int) -> None:
        """Stop counting an earlier start against the rate limit."""
        if self.rate_limit.max:
            self.recent_starts = self._window.without_start(started_ms).starts

    def evaluate(self, now_ms: int) -> tuple[GroupState, QueueEntry | None]:
        """Return the group's state, and the entry that it must have in the ready queue, if any."""
        if self.halted_at is not None:
            return GroupState.HALTED, None
        if self.paused_at is not None:
            return GroupState.PAUSED, None
        if self.head is None and self.resuming is None:
            exists = self.members or self.own_concurrency or self.rate_max
            return GroupState.NO_BACKLOG if exists else GroupState.EMPTY, None
        if self.active >= self.concurrency:
            return GroupState.BUSY, None
        member = self.next_member()
        assert member is not None
        start_at = max(member.due_at, self.rate_limited_until())
        ready_at, ready_seq = max((start_at, member.number), (self.served_at, self.served_seq))
        state = GroupState.DELAYED if start_at > now_ms else GroupState.READY
        return state, (member.number, ready_at, ready_seq)
