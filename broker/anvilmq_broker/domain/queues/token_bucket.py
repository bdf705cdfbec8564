"""A rate limit, and the token bucket that spaces a group's starts evenly (rule 4.2).

The state is a `level` and the time `at_ms` when it was measured. Each start raises the level by
`window_ms`, and it falls by `max` per millisecond. A level of 0 therefore means that every token is
available, and nothing is rounded.
"""

from __future__ import annotations

from typing import Final

import msgspec

MAX_STARTS: Final = 100_000_000
"""The largest `max`. It keeps the level below 2^53."""
MAX_WINDOW_MS: Final = 86_400_000


class RateLimit(msgspec.Struct, frozen=True, array_like=True):
    """Allows `max` starts per window. A `max` of 0 means no limit, and the methods must not be
    called then.

    The methods serve groups. A queue uses `sliding_window` instead.

    Attributes:
        strict: Has no effect. It is only stored and returned with a queue's settings.
    """

    max: int = 0
    window_ms: int = 0
    strict: bool = False

    @property
    def capacity(self) -> int:
        """The level of an empty bucket.

        The bucket holds one token, because a larger one would allow more than `max` starts in a
        window. A limit above one start per millisecond needs the tokens of a whole millisecond.
        """
        return max(1, self.max // self.window_ms) * self.window_ms

    def level_after(self, level: int, at_ms: int, now_ms: int, starts: int) -> int:
        """Return the level at `now_ms`, after `starts` more jobs have started."""
        refilled = max(0, now_ms - at_ms) * self.max
        return max(0, min(level, self.capacity) - refilled) + starts * self.window_ms

    def level_without(self, level: int, started_ms: int, now_ms: int) -> int:
        """Return the level without one earlier start. After a whole window, its token has been
        replaced anyway.
        """
        return max(0, level - self.window_ms) if now_ms - started_ms < self.window_ms else level

    def tokens(self, level: int, at_ms: int, now_ms: int) -> int:
        """Return how many jobs may start at `now_ms`."""
        return (self.capacity - self.level_after(level, at_ms, now_ms, 0)) // self.window_ms

    def next_token_at(self, level: int, at_ms: int) -> int:
        """Return when the next job may start, or 0 if a token was left at `at_ms`."""
        excess = min(level, self.capacity) - (self.capacity - self.window_ms)
        return self.refilled_at(excess, at_ms) if excess > 0 else 0

    def refilled_at(self, level: int, at_ms: int) -> int:
        """Return when every token will be available again."""
        return at_ms + (min(level, self.capacity) + self.max - 1) // self.max
