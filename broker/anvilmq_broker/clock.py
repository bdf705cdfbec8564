"""Time sources. The broker receives its clock as a dependency, so that tests can control time."""

import time
from typing import Final, Protocol

MAX_STANDSTILL_MS: Final = 60_000
"""If the wall clock is set back by at most this much, the broker's time pauses until the clock
catches up.
"""


class Clock(Protocol):
    """A wall clock and a monotonic clock."""

    def wall_ms(self) -> int:
        """Return the Unix time in milliseconds. It can jump in either direction."""

    def monotonic_ms(self) -> float:
        """Return a time in milliseconds that never decreases, for timeouts and measurements."""


class SystemClock:
    """The operating system's clocks."""

    def wall_ms(self) -> int:
        return time.time_ns() // 1_000_000

    def monotonic_ms(self) -> float:
        return time.monotonic_ns() / 1_000_000


def process_cpu_ms() -> float:
    """Return the CPU time that this process has used, in milliseconds."""
    return time.process_time_ns() / 1_000_000


class BrokerTime:
    """Wall clock time that is protected from small backward steps.

    If the wall clock is set back by up to a minute, this time pauses until the clock catches up.
    After a larger step it follows the wall clock, and `stepped_back` reports the size of the step.
    """

    def __init__(self, clock: Clock, last_ms: int = 0) -> None:
        self._clock = clock
        self._now_ms = last_ms
        self.back_ms = 0
        """The size of the steps that `stepped_back` has yet to report."""

    def now_ms(self) -> int:
        """Return the Unix time in milliseconds. It decreases only after a large backward step."""
        wall = self._clock.wall_ms()
        if wall >= self._now_ms:
            self._now_ms = wall
        elif self._now_ms - wall > MAX_STANDSTILL_MS:
            self.back_ms += self._now_ms - wall
            self._now_ms = wall
        return self._now_ms

    def until_ms(self, at_ms: int) -> int:
        """Return the milliseconds until `now_ms` reaches `at_ms`, or 0 if it already has."""
        return max(0, at_ms - self._clock.wall_ms()) if at_ms > self.now_ms() else 0

    def stepped_back(self) -> int:
        """Return the total milliseconds of the large backward steps since the previous call."""
        back, self.back_ms = self.back_ms, 0
        return back
