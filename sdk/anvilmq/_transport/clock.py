"""The SDK's clock interface, with a system implementation and a manual one for tests."""

import asyncio
import heapq
import itertools
import time
from collections.abc import Callable
from typing import Protocol


class Timer(Protocol):
    """A scheduled callback."""

    def cancel(self) -> None:
        """Cancel the callback. This has no effect if it has already run or been cancelled."""


class Clock(Protocol):
    """A source of time and timers."""

    def monotonic(self) -> float:
        """Return monotonic time in seconds. This method is thread-safe."""

    def now_ms(self) -> int:
        """Return Unix time in milliseconds. Use it for timestamps, not for measuring delays."""

    async def sleep(self, seconds: float) -> None:
        """Sleep for at least `seconds`. A value of 0 or less yields to the event loop once."""

    def call_later(self, seconds: float, call: Callable[[], object]) -> Timer:
        """Schedule a callback to run after at least `seconds`. Call this only on the I/O loop."""


class SystemClock:
    """A `Clock` that uses real time."""

    # This is called several times per job, so avoid a wrapper function.
    monotonic = staticmethod(time.monotonic)

    def now_ms(self) -> int:
        return time.time_ns() // 1_000_000

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(_pad_delay(seconds))

    def call_later(self, seconds: float, call: Callable[[], object]) -> Timer:
        return asyncio.get_running_loop().call_later(_pad_delay(seconds), call)


def _pad_delay(seconds: float) -> float:
    """Lengthen a delay so that its timer never fires early.

    Rounding in uvloop can fire a timer 1.5 ms early. The woken code would see that its deadline has
    not passed and keep waiting, with no timer left to wake it again.
    """
    return seconds + 0.002 if seconds > 0 else seconds


class ManualTimer:
    __slots__ = ("call",)

    def __init__(self, call: Callable[[], object] | None) -> None:
        self.call = call

    def cancel(self) -> None:
        self.call = None


class ManualClock:
    """A `Clock` that moves only when advanced. Use it from a single event loop."""

    def __init__(self, now: float = 1_000.0, *, start_ms: int = 1_700_000_000_000) -> None:
        self._now = now
        self._epoch_offset_ms = start_ms - round(now * 1_000)
        self._order = itertools.count()
        self._timers: list[tuple[float, int, ManualTimer]] = []

    def monotonic(self) -> float:
        return self._now

    def now_ms(self) -> int:
        return self._epoch_offset_ms + round(self._now * 1_000)

    async def sleep(self, seconds: float) -> None:
        if seconds <= 0:
            await asyncio.sleep(0)
            return
        elapsed = asyncio.Event()
        timer = self.call_later(seconds, elapsed.set)
        try:
            await elapsed.wait()
        finally:
            timer.cancel()

    def call_later(self, seconds: float, call: Callable[[], object]) -> Timer:
        timer = ManualTimer(call)
        heapq.heappush(self._timers, (self._now + seconds, next(self._order), timer))
        return timer

    def next_due_at(self) -> float | None:
        """Return the time of the earliest timer, or None if there are no timers."""
        while self._timers and self._timers[0][2].call is None:
            heapq.heappop(self._timers)
        return self._timers[0][0] if self._timers else None

    def advance_to(self, moment: float) -> None:
        """Advance to `moment`, running each timer at its due time.

        Tasks that the timers wake do not run until the caller yields to the event loop. If those
        tasks set more timers, advance to `next_due_at()` repeatedly and yield between steps.
        """
        while (due_at := self.next_due_at()) is not None and due_at <= moment:
            timer = heapq.heappop(self._timers)[2]
            self._now = max(self._now, due_at)
            call, timer.call = timer.call, None
            if call is not None:
                call()
        self._now = max(self._now, moment)

    def advance(self, seconds: float) -> None:
        self.advance_to(self._now + seconds)
