"""The clock that the test environment's broker and worker share."""

import math

from anvilmq._transport.clock import ManualClock


class EngineClock:
    """Adapts the SDK's manual clock to the broker's clock interface."""

    def __init__(self, clock: ManualClock) -> None:
        self._clock = clock

    def wall_ms(self) -> int:
        return self._clock.now_ms()

    def monotonic_ms(self) -> float:
        return round(self._clock.monotonic() * 1_000)

    def limit_step(self, by_ms: int) -> int:
        """Limit how far the clock advances, so that it stops at the SDK's next timer."""
        if (due_at := self._clock.next_due_at()) is None:
            return by_ms
        return max(1, math.ceil(min(by_ms, due_at * 1_000 - 1e-6 - self.monotonic_ms())))

    def advance(self, by_ms: int) -> None:
        # The engine knows only its own timers. Without this limit it would skip past a worker's
        # lease renewals.
        self._clock.advance_to((self.monotonic_ms() + self.limit_step(by_ms)) / 1_000)
