"""A clock that advances only when a test moves it."""

from typing import Final

START_MS: Final = 1_800_000_000_000
"""A fixed start time in 2027, so that tests do not depend on the current date."""


class FakeClock:
    """A manually controlled wall clock and monotonic clock."""

    def __init__(self, start_ms: int = START_MS) -> None:
        self._wall_ms = start_ms
        self._monotonic_ms = 0.0

    def wall_ms(self) -> int:
        return self._wall_ms

    def monotonic_ms(self) -> float:
        return self._monotonic_ms

    def advance(self, by_ms: int) -> None:
        """Move both clocks forward."""
        assert by_ms >= 0, "cannot advance by a negative amount; use set_wall to step back"
        self._wall_ms += by_ms
        self._monotonic_ms += by_ms

    def set_wall(self, to_ms: int) -> None:
        """Step the wall clock in either direction without changing the monotonic clock."""
        self._wall_ms = to_ms
