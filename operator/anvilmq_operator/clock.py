"""An injectable clock, so that tests can control time."""

import asyncio
import time
from typing import Protocol


class Clock(Protocol):
    """Source of wall-clock and monotonic time."""

    def wall_ms(self) -> int:
        """Return the Unix time in milliseconds. It can jump in either direction."""

    def monotonic_ms(self) -> float:
        """Return monotonic time in milliseconds, for measuring durations."""

    async def sleep(self, seconds: float) -> None:
        """Sleep for the given number of seconds."""


class SystemClock:
    """Clock backed by the operating system."""

    def wall_ms(self) -> int:
        return time.time_ns() // 1_000_000

    def monotonic_ms(self) -> float:
        return time.monotonic_ns() / 1_000_000

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)
