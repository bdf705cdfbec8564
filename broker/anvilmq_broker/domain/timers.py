"""A heap of keyed deadlines, for attempt timeouts, job expiry, delayed releases and long polls."""

import heapq
from collections.abc import Hashable
from typing import Final

_SLACK: Final = 1_024


class Timers[K: Hashable]:
    """Holds one deadline per key. Setting a deadline takes O(log n) time."""

    __slots__ = ("_heap", "_order", "deadlines")

    def __init__(self) -> None:
        self.deadlines: dict[K, tuple[float, int]] = {}
        """Maps each key to (deadline, insertion order). Hot paths read it directly, but must not
        modify it.
        """
        self._heap: list[tuple[float, int, K]] = []
        self._order = 0

    def __len__(self) -> int:
        return len(self.deadlines)

    def __bool__(self) -> bool:
        return bool(self.deadlines)

    def set(self, key: K, at_ms: float) -> None:
        """Set the deadline for `key`, replacing any previous one."""
        self._order += 1
        self.deadlines[key] = (at_ms, self._order)
        heapq.heappush(self._heap, (at_ms, self._order, key))
        if len(self._heap) > 2 * len(self.deadlines) + _SLACK:
            self._compact()

    def drop(self, key: K) -> None:
        """Remove the deadline for `key`, if it has one."""
        self.deadlines.pop(key, None)

    def next_ms(self) -> float | None:
        """Return the earliest deadline, or None if there are no timers."""
        heap = self._heap
        while heap:
            at_ms, order, key = heap[0]
            if self.deadlines.get(key) == (at_ms, order):
                return at_ms
            heapq.heappop(heap)
        return None

    def pop_due(self, now_ms: float, limit: int) -> list[K]:
        """Remove and return up to `limit` due keys, by deadline and then by when they were set."""
        due: list[K] = []
        while len(due) < limit and (at_ms := self.next_ms()) is not None and at_ms <= now_ms:
            key = heapq.heappop(self._heap)[2]
            del self.deadlines[key]
            due.append(key)
        return due

    def _compact(self) -> None:
        """Remove stale heap entries. Most timers are dropped before they fire, so these would
        otherwise accumulate.
        """
        self._heap = [(at_ms, order, key) for key, (at_ms, order) in self.deadlines.items()]
        heapq.heapify(self._heap)
