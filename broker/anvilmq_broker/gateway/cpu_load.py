"""Measures how much of one core a gateway uses, which shows whether more gateways are needed."""

from collections import deque
from typing import Final

WINDOW_MS: Final = 60_000
_WINDOWS: Final = 60


class CpuLoad:
    """The share of one core that the process used in each of the last 60 minutes."""

    def __init__(self) -> None:
        self._start: tuple[float, float] | None = None
        self._shares: deque[float] = deque(maxlen=_WINDOWS)

    def record(self, monotonic_ms: float, cpu_ms: float) -> None:
        """Take a reading of the process's total CPU time."""
        if self._start is not None:
            start_ms, start_cpu_ms = self._start
            if monotonic_ms - start_ms < WINDOW_MS:
                return
            self._shares.append((cpu_ms - start_cpu_ms) / (monotonic_ms - start_ms))
        self._start = (monotonic_ms, cpu_ms)

    @property
    def peak(self) -> float:
        """The share in the busiest of those minutes."""
        return max(self._shares, default=0.0)
