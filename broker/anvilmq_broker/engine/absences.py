"""Remembers when each queue lost its last worker (rule 6.6). Nothing here is stored."""

from __future__ import annotations

import math
from collections import OrderedDict
from typing import Final

MAX_QUEUES: Final = 20_000


class Absences:
    """The monotonic time at which a worker last left each queue."""

    def __init__(self) -> None:
        self._left_at_ms: OrderedDict[str, float] = OrderedDict()
        self._forgotten_ms = -math.inf
        """The latest time that no longer fits. It stands for every queue without an entry."""

    def record(self, queue: str, at_ms: float) -> None:
        """Note that a worker served a queue until a time."""
        self._left_at_ms[queue] = max(at_ms, self._left_at_ms.pop(queue, at_ms))
        if len(self._left_at_ms) > MAX_QUEUES:
            _, oldest_ms = self._left_at_ms.popitem(last=False)
            self._forgotten_ms = max(self._forgotten_ms, oldest_ms)

    def left_at_ms(self, queue: str) -> float:
        """Return a time after which no worker has left a queue."""
        return self._left_at_ms.get(queue, self._forgotten_ms)
