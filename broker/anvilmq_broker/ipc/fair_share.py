"""How the bound on unanswered adds is shared: whoever sends little is never refused for what another sends.

The rule: below the bound everybody is admitted. Above it a source is admitted as long as it stays within an equal share
of the bound, or has nothing unanswered; so one that floods waits for its own answers, and the others go on.
"""

from __future__ import annotations

from typing import Final

MOST_OVER: Final = 4
"""All sources together may have so many times the bound unanswered; then each waits."""


class FairShare:
    """Unanswered bytes by source, such as a client's connection. limit: bytes for all together."""

    __slots__ = ("_limit", "_used", "total")

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._used: dict[str, int] = {}
        self.total = 0

    def admits(self, source: str, size: int) -> bool:
        """Whether so many bytes more of this source may be sent. The first of all are, whatever their number."""
        total = self.total
        if total + size <= self._limit or not total:
            return True
        if total + size > self._limit * MOST_OVER:
            return False
        used = self._used.get(source, 0)
        return not used or used + size <= self._limit // len(self._used)

    def take(self, source: str, size: int) -> None:
        """They are sent."""
        self.total += size
        self._used[source] = self._used.get(source, 0) + size

    def give_back(self, source: str, size: int) -> None:
        """They are answered."""
        self.total -= size
        left = self._used[source] - size
        if left:
            self._used[source] = left
        else:
            del self._used[source]
