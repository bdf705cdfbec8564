"""Tracks when the last backup was made and when the next is due, even if the wall clock jumps."""

from typing import Final

from anvilmq_broker.clock import MAX_STANDSTILL_MS, Clock
from anvilmq_broker.domain.schedules import schedule

RETRY_MS: Final = 300_000
"""Delay after a scheduled backup fails, or an automatic compaction fails or is interrupted."""
UNKNOWN_TIME_MS: Final = 1_000
"""Stands for the time of a backup whose age is unknown, so that it counts as overdue. 0 would mean
no backup.
"""
_TOLERANCE_MS: Final = 1_000


class Timing:
    """Keeps both times correct after the clock is set back. A forward step only makes the next
    backup due sooner.
    """

    def __init__(self, expression: str, clock: Clock, last_ms: int) -> None:
        self._schedule = schedule.parse_cron(expression or "@manual")
        self._clock = clock
        self.set_last(last_ms)
        # Plan from the last backup, so that one missed during downtime runs now.
        self._plan(self._last_ms or clock.wall_ms(), retry=False)

    def set_last(self, last_ms: int) -> None:
        """Take the time of the last backup from a stored record. 0 means that there is none."""
        now_ms = self._clock.wall_ms()
        self._last_ms = (
            UNKNOWN_TIME_MS if last_ms > now_ms + MAX_STANDSTILL_MS else min(last_ms, now_ms)
        )
        self._last_monotonic_ms = self._clock.monotonic_ms() - (now_ms - self._last_ms)

    def last_ms(self) -> int:
        """Return when the last backup started by the current wall clock, or 0 if there is none."""
        latest_ms = round(
            self._clock.wall_ms() - (self._clock.monotonic_ms() - self._last_monotonic_ms)
        )
        if self._last_ms > max(latest_ms + _TOLERANCE_MS, UNKNOWN_TIME_MS):
            self._last_ms = max(latest_ms, UNKNOWN_TIME_MS)
        return self._last_ms

    def next_ms(self) -> int | None:
        """Return when the next scheduled backup is due, or None if there is no schedule."""
        if (now_ms := self._clock.wall_ms()) < self._planned_ms:
            self._plan(now_ms, retry=self._is_retry)
        return self._next_ms

    def succeeded(self, started_ms: int, started_monotonic_ms: float) -> None:
        """Record a manual or scheduled backup."""
        self._last_ms, self._last_monotonic_ms = started_ms, started_monotonic_ms

    def plan_next(self, *, retry: bool) -> None:
        """Choose the next time after a scheduled backup has ended."""
        self._plan(self._clock.wall_ms(), retry=retry)

    def _plan(self, after_ms: int, *, retry: bool) -> None:
        self._planned_ms, self._is_retry = after_ms, retry
        self._next_ms = self._schedule.next_after(after_ms)
        if retry and self._next_ms is not None:
            self._next_ms = min(self._next_ms, after_ms + RETRY_MS)
