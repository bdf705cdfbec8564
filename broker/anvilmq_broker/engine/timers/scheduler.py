"""Keeps one timer per job scheduler and fires the due ones in batches (rules 6.2 to 6.5).

This module only handles timing. The store decides which jobs to create when it executes FireDue.
"""

from collections.abc import Callable
from typing import Final

from anvilmq_broker.clock import Clock
from anvilmq_broker.domain.commands import Command
from anvilmq_broker.domain.messages.schedulers import FireDue, Reanchored, ReanchorSchedulers
from anvilmq_broker.domain.schedules import localtime
from anvilmq_broker.domain.timers import Timers
from anvilmq_broker.store import protocol

INITIAL_FIRED: Final = 100
MIN_FIRED: Final = 50
MAX_FIRED: Final = 200
"""Maximum number of schedulers to fire in one batch. The actual limit adapts to the time budget."""
_FIRING_MS: Final = 10.0
"""Time budget per batch. It keeps other requests fast when thousands of schedulers are due."""
PAUSE_MS: Final = 30_000
"""A gap between iterations longer than this counts as downtime. The loop normally wakes at least
every 10 seconds.
"""
RECHECK_MS: Final = 1_000
"""How often to check for free space while the volume is full."""
RETRY_MS: Final = 3_600_000
"""How often to retry schedules that cannot be evaluated, such as those with a missing time zone."""


class Scheduler:
    """The timers of all job schedulers.

    Attributes:
        serving_since_ms: The end of the last downtime. Runs that were due earlier follow the
            scheduler's catch-up policy.
    """

    def __init__(self, clock: Clock, count_fitting: Callable[[list[str]], int] = len) -> None:
        self._count_fitting = count_fitting
        self._clock = clock
        self._timers: Timers[str] = Timers()
        self._states: dict[str, str] = {}
        self._last_ms = 0
        self.serving_since_ms = 0
        self._firing: list[str] = []
        self._batch_limit = INITIAL_FIRED
        self._yielded = False
        self._full_until: float | None = None
        self._reanchor_after: str | None = None
        self._stopped: dict[str, None] = {}
        self._retry_ms = 0.0
        self._retrying: list[str] = []
        self._awaited: dict[str, tuple[str, ...]] = {}
        self._dependents: dict[str, set[str]] = {}

    def restore(self, ticks: list[protocol.Ticks], now_ms: int) -> None:
        """Set the timers from the store at startup."""
        self.serving_since_ms = self._last_ms = now_ms
        for effect in ticks:
            self.update(effect)

    def update(self, effect: protocol.Ticks) -> None:
        """Update a scheduler's timer and state after a commit."""
        if effect.due_ms is None:
            self._timers.drop(effect.uid)
        else:
            self._timers.set(effect.uid, effect.due_ms)
        if effect.due_ms is None and effect.status == "problem":
            self._stopped[effect.uid] = None
        else:
            self._stopped.pop(effect.uid, None)
        if effect.status:
            self._states[effect.uid] = effect.status
        else:
            self._states.pop(effect.uid, None)
        for name in self._awaited.pop(effect.uid, ()):
            self._dependents[name].discard(effect.uid)
            if not self._dependents[name]:
                del self._dependents[name]
        for name in effect.awaits:
            self._awaited[effect.uid] = effect.awaits
            self._dependents.setdefault(name, set()).add(effect.uid)

    def wake_dependents(self, effect: protocol.TicksChanged) -> None:
        """Make the schedulers due whose ticks wait for one of these (rule 6.23)."""
        for name in effect.names:
            for uid in sorted(self._dependents.get(name, ())):
                self._timers.set(uid, 0)

    def next_wall_ms(self) -> float | None:
        """Return the Unix time in milliseconds at which the next scheduler is due, or 0 if work is
        already pending.
        """
        if self._reanchor_after is not None:
            return 0
        return None if self._full_until is not None else self._timers.next_ms()

    def next_monotonic_ms(self) -> float | None:
        """Return when to check for free space or to retry stopped schedulers."""
        if self._retrying:
            return 0
        moments = [self._full_until, self._retry_ms if self._stopped else None]
        return min((moment for moment in moments if moment is not None), default=None)

    def stepped_back(self, now_ms: int) -> None:
        """Start recomputing every scheduler's next run after a large clock step back (rule 6.4)."""
        self.serving_since_ms = self._last_ms = now_ms
        self._reanchor_after = ""

    def due(
        self, now_ms: int, has_capacity: Callable[[], bool], busy: bool = False
    ) -> list[Command]:
        """Return the scheduler commands to execute in this batch.

        Args:
            now_ms: The current broker time.
            has_capacity: Returns whether the store can accept new jobs.
            busy: Whether the batch has other work. If so, due runs are postponed by at most one
                batch.
        """
        if now_ms - self._last_ms > PAUSE_MS:
            # A long gap since the previous call counts as downtime.
            self.serving_since_ms = now_ms
        self._last_ms = now_ms
        if self._full_until is not None:  # Firing is paused because the volume was full.
            self._check_free_space(now_ms, has_capacity)
        pending: list[Command] = []
        if self._reanchor_after is not None:
            # The clock stepped back. Continue recomputing the next runs from this cursor.
            pending.append(ReanchorSchedulers(self._reanchor_after))
        # Schedulers that stopped because of an invalid schedule are retried periodically.
        retried = self._take_stopped_to_retry()
        if retried and has_capacity():
            pending.append(FireDue(retried, self.serving_since_ms))
        if self._may_fire(now_ms, has_capacity) and not self._should_yield(busy):
            due = self._timers.pop_due(now_ms, self._batch_limit)
            self._firing = due[: self._count_fitting(due)]
            for uid in due[len(self._firing) :]:
                self._timers.set(uid, now_ms)
            pending.append(FireDue(self._firing, self.serving_since_ms))
        return pending

    def record_duration(self, ms: float) -> None:
        """Adjust the batch limit based on how long the last scheduler commands took."""
        if len(self._firing) == self._batch_limit:
            estimate = int(self._batch_limit * _FIRING_MS / ms) if ms > 0 else MAX_FIRED
            # Average with the previous limit, because a single measurement is noisy.
            self._batch_limit = min(MAX_FIRED, max(MIN_FIRED, (self._batch_limit + estimate) // 2))

    def reanchored(self, outcome: Reanchored) -> None:
        """Record the cursor for the next group of schedulers to recompute."""
        self._reanchor_after = outcome.next or None

    def committed(self) -> None:
        """Forget the schedulers that just fired. The commit's effects have reset their timers."""
        self._firing = []

    def undo(self, now_ms: int) -> None:
        """Restore the timers of a batch that was rolled back, and pause firing until the volume has
        free space.
        """
        for uid in self._firing:
            self._timers.set(uid, now_ms)
        self._firing = []
        self._full_until = self._clock.monotonic_ms() + RECHECK_MS

    def state_counts(self) -> dict[str, int]:
        """Return the number of schedulers in each state."""
        counts: dict[str, int] = {}
        for state in self._states.values():
            counts[state] = counts.get(state, 0) + 1
        return counts

    def _take_stopped_to_retry(self) -> list[str]:
        """Return the next group of stopped schedulers to retry."""
        if self._stopped and not self._retrying and self._clock.monotonic_ms() >= self._retry_ms:
            self._retry_ms = self._clock.monotonic_ms() + RETRY_MS
            self._retrying = list(self._stopped)
            localtime.refresh_zone_names()
        if not self._retrying:
            return []
        count = self._count_fitting(self._retrying[:MAX_FIRED])
        uids, self._retrying = self._retrying[:count], self._retrying[count:]
        return uids

    def _check_free_space(self, now_ms: int, has_capacity: Callable[[], bool]) -> None:
        mono = self._clock.monotonic_ms()
        if self._full_until is not None and mono >= self._full_until:
            self._full_until = None if has_capacity() else mono + RECHECK_MS
            # Time spent waiting for free space counts as downtime.
            self.serving_since_ms = now_ms

    def _should_yield(self, busy: bool) -> bool:
        self._yielded = busy and not self._yielded
        return self._yielded

    def _may_fire(self, now_ms: int, has_capacity: Callable[[], bool]) -> bool:
        at_ms = self._timers.next_ms()
        if at_ms is None or at_ms > now_ms or self._full_until is not None:
            return False
        if not has_capacity():
            self._full_until = self._clock.monotonic_ms() + RECHECK_MS
        return self._full_until is None
