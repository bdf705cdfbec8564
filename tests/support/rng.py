"""A deterministic random source for tests."""

import random


class SeededRandom:
    """Generates tokens and jitter from a seed. Set `spreads` to choose the next jitter values."""

    def __init__(self, seed: int = 0) -> None:
        self._random = random.Random(seed)
        self.spreads: list[float] = []

    def token(self) -> str:
        """Return a 128-bit token."""
        return f"{self._random.getrandbits(128):032x}"

    def spread(self) -> float:
        """Return a number in [0, 1)."""
        return self.spreads.pop(0) if self.spreads else self._random.random()
