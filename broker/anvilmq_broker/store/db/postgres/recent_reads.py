"""Remembers the results of a transaction's reads until its next write.

Rules load what they need independently, so planning many retries reads the same scheduler for each
one. The transaction holds the engine's row, so no other broker can change a result in between.
"""

from typing import Final

from psycopg.pq.abc import PGresult

type Read = tuple[str | bytes | None, ...]
"""The name of a statement, followed by its encoded arguments."""

_MAX_RESULTS: Final = 32


class RecentReads:
    """Keeps the results that were used most recently."""

    def __init__(self) -> None:
        self._results: dict[Read, PGresult] = {}

    def find(self, read: Read) -> PGresult | None:
        result = self._results.pop(read, None)
        if result is not None:
            self._results[read] = result
        return result

    def add(self, read: Read, result: PGresult) -> None:
        if len(self._results) == _MAX_RESULTS:
            del self._results[next(iter(self._results))]
        self._results[read] = result

    def clear(self) -> None:
        self._results.clear()
