"""Shares the limit on in-flight adds between clients, so that one busy producer cannot block the
others.

Below the limit, every request is admitted. Above it, a request is admitted only if its source has
nothing in flight or stays within an equal share of the limit.
"""

from typing import Final

MAX_OVERSHOOT: Final = 4
"""Hard cap on the total bytes in flight, as a multiple of the limit."""


class FairShare:
    """Counts in-flight bytes per source, such as a client connection, against a shared limit."""

    __slots__ = ("_limit", "_used", "total")

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._used: dict[str, int] = {}
        self.total = 0

    def admits(self, source: str, size: int) -> bool:
        """Return whether the source may send `size` more bytes. It may if nothing is in flight."""
        total = self.total
        if total + size <= self._limit or not total:
            return True
        if total + size > self._limit * MAX_OVERSHOOT:
            return False
        used = self._used.get(source, 0)
        return not used or used + size <= self._limit // len(self._used)

    def take(self, source: str, size: int) -> None:
        """Count a request that has been sent."""
        self.total += size
        self._used[source] = self._used.get(source, 0) + size

    def release(self, source: str, size: int) -> None:
        """Stop counting a request whose response has arrived."""
        self.total -= size
        left = self._used[source] - size
        if left:
            self._used[source] = left
        else:
            del self._used[source]
