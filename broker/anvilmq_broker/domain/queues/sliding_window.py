"""The record of recent starts behind the rate limits of queues and groups (rule 4.2).

Starts that are close together share one entry, which has the time of the latest. That bounds the
record's size. It can delay a start by up to 1% of the window, but never allows one too early.
"""

from typing import Final

import msgspec

ENTRIES_PER_WINDOW: Final = 100


class Window(msgspec.Struct, frozen=True, array_like=True):
    """The starts in the last `length_ms`, as (time, number of starts) pairs in order of time."""

    length_ms: int
    starts: tuple[tuple[int, int], ...] = ()

    @property
    def last_start_ms(self) -> int:
        """The time of the latest start, or 0 if there is none."""
        return self.starts[-1][0] if self.starts else 0

    def followed_by(self, other: Window) -> Window:
        """Add the starts that another window recorded after this one's last."""
        later = [entry for entry in other.starts if entry[0] > self.last_start_ms]
        return Window(self.length_ms, (*self.starts, *later))

    def count(self, now_ms: int) -> int:
        """Return the number of starts in the window that ends at `now_ms`."""
        return sum(jobs for _, jobs in self._current(now_ms))

    def next_start_at(self, limit: int) -> int:
        """Return from when the window has fewer than `limit` starts, or 0 if it always has."""
        newer = 0
        for at_ms, jobs in reversed(self.starts):
            newer += jobs
            if newer >= limit:
                return at_ms + self.length_ms
        return 0

    def with_starts(self, jobs: int, now_ms: int) -> Window:
        """Record more starts, and forget those that have left the window."""
        starts = self._current(now_ms)
        if starts and self._entry(starts[-1][0]) >= self._entry(now_ms):
            at_ms, earlier = starts.pop()
            now_ms, jobs = max(at_ms, now_ms), earlier + jobs
        return Window(self.length_ms, (*starts, (now_ms, jobs)))

    def without_start(self, started_ms: int) -> Window:
        """Forget a start that was recorded at this time, if the window still has it."""
        entry = self._entry(started_ms)
        starts = [
            (at_ms, jobs - (self._entry(at_ms) == entry and at_ms >= started_ms))
            for at_ms, jobs in self.starts
        ]
        return Window(self.length_ms, tuple((at_ms, jobs) for at_ms, jobs in starts if jobs))

    def rewind(self, back_ms: int) -> Window:
        """Move the starts back with the clock."""
        return Window(self.length_ms, tuple((at_ms - back_ms, jobs) for at_ms, jobs in self.starts))

    def _current(self, now_ms: int) -> list[tuple[int, int]]:
        return [entry for entry in self.starts if entry[0] + self.length_ms > now_ms]

    def _entry(self, at_ms: int) -> int:
        return at_ms * ENTRIES_PER_WINDOW // self.length_ms
