"""Classifies a gateway's memory use. This covers gRPC's own buffers, which cannot be counted directly."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from anvilmq_broker.gateway.limits import KIB, MIB

HIGH_BYTES: Final = 130 * MIB
CRITICAL_BYTES: Final = 190 * MIB
BYTES_PER_CLIENT: Final = 96 * KIB
"""Extra memory allowed per open stream or long poll, so that having many clients does not count as overload."""
_GROWTH_BYTES: Final = 16 * MIB
_RECENT_MS: Final = 10_000


class Pressure:
    """Compares resident memory with two thresholds.

    Args:
        measure: Returns the resident size. The default disables the checks, for a gateway that shares its process.
        trim: Returns free memory to the operating system.

    Attributes:
        high: Whether the last measurement was above the lower threshold.
    """

    def __init__(self, measure: Callable[[], int] = lambda: 0, trim: Callable[[], None] = lambda: None) -> None:
        self._measure = measure
        self._trim = trim
        self._lowest_since_shed = 0
        self._cooldown_ms = 0
        self._allowance = 0
        self.high = False

    @property
    def recent(self) -> bool:
        """Whether memory use was high within the last ten seconds."""
        return self._cooldown_ms > 0

    def is_high_now(self) -> bool:
        """Take a fresh measurement and compare it with the lower threshold."""
        return self._measure() - self._allowance > HIGH_BYTES

    def update(self, elapsed_ms: int, clients: int) -> bool:
        """Take a measurement, and return whether the gateway must shed load.

        After shedding once, it sheds again only if memory grows. Memory that shedding cannot free therefore does not
        keep disconnecting clients.
        """
        self._allowance = clients * BYTES_PER_CLIENT
        if self.is_high_now():
            self._trim()
        used = self._measure() - self._allowance
        self.high = used > HIGH_BYTES
        self._cooldown_ms = _RECENT_MS if self.high else max(0, self._cooldown_ms - elapsed_ms)
        must_shed = used > max(CRITICAL_BYTES, self._lowest_since_shed + _GROWTH_BYTES)
        self._lowest_since_shed = used if must_shed else min(used, self._lowest_since_shed)
        return must_shed
