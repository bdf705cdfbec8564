"""The rules that decide whether and when a group's next job may start (rules 3.1 to 3.7).

A group's head is its first waiting or delayed job, by order key and then by arrival. Only the head
can be in the ready queue, so a claim never examines a blocked group.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Final

import msgspec

from anvilmq_broker.domain.messages.queues import QueueSettings
from anvilmq_broker.domain.queues.rate_limit import RateLimit
from anvilmq_broker.domain.queues.sliding_window import Window

MAX_CONCURRENCY: Final = 10_000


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


def due_at(settings: QueueSettings, run_at: int, order_key: int) -> int:
    """Return when a grouped job's own delay and the queue's `ordering_delay_ms` have both passed
    (rule 3.3).
    """
    delay_ms = settings.ordering_delay_ms
    return max(run_at, order_key + delay_ms) if delay_ms else run_at


class Group(msgspec.Struct, gc=False):
    """A group's stored row, together with facts derived from its jobs.

    Attributes:
        queued: Number of the member that is in the ready queue, at position `queued_at` and
            `queued_seq`.
        members: Number of unfinished jobs.
        served_at: Together with `served_seq`, the back of the ready queue when the group last
            started a job.
        own_concurrency: Overrides the queue's setting, as `rate_max` and `rate_window_ms` do.
        recent_starts: The starts that count toward the rate limit, as in `Window.starts`.
    """

    settings: QueueSettings
    group_id: str
    active: int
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
    recent_starts: tuple[tuple[int, int], ...] = ()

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
    def _window(self) -> Window:
        return Window(self.rate_limit.window_ms, self.recent_starts)

    def due_at(self, run_at: int, order_key: int) -> int:
        return due_at(self.settings, run_at, order_key)

    def rate_limited_until(self) -> int:
        """Return when the rate limits allow the next start. The time may be in the past."""
        until = self.limited_until or 0
        if self.recent_starts and (limit := self.rate_limit.max):
            return max(until, self._window.next_start_at(limit))
        return until

    def allowance(self, now_ms: int) -> int:
        """Return how many more jobs the group's concurrency and rate limit admit now."""
        free = self.concurrency - self.active
        if limit := self.rate_limit.max:
            return min(free, limit - self._window.count(now_ms))
        return free

    def expires_at(self) -> int:
        """Return when an empty group can be forgotten without resetting a rate limit."""
        until = self.limited_until or 0
        if self.recent_starts:
            return max(until, self._window.last_start_ms + self.rate_limit.window_ms)
        return until

    def record_starts(self, count: int, now_ms: int, seq: int) -> None:
        """Count starts, and move the group to the back of the ready queue (rule 3.4)."""
        self.served_at, self.served_seq = now_ms, seq
        if self.rate_limit.max:
            self.recent_starts = self._window.with_starts(count, now_ms).starts

    def refund_start(self, started_ms: int) -> None:
        """Stop counting an earlier start against the rate limit."""
        if self.rate_limit.max:
            self.recent_starts = self._window.without_start(started_ms).starts

    def evaluate(self, now_ms: int) -> tuple[GroupState, tuple[int, int] | None]:
        """Return the group's state, and the position that its next job must have in the ready
        queue, if any.
        """
        if self.halted_at is not None:
            return GroupState.HALTED, None
        if self.paused_at is not None:
            return GroupState.PAUSED, None
        if self.head is None:
            exists = self.members or self.own_concurrency or self.rate_max
            return GroupState.NO_BACKLOG if exists else GroupState.EMPTY, None
        if self.active >= self.concurrency:
            return GroupState.BUSY, None
        start_at = max(
            self.due_at(self.head_run_at, self.head_order_key), self.rate_limited_until()
        )
        position = max((start_at, self.head), (self.served_at, self.served_seq))
        return GroupState.DELAYED if start_at > now_ms else GroupState.READY, position
