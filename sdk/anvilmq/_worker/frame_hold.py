"""Delays a worker's next frame briefly, so that an imminent write can share it.

A Celery task waits for a write before it starts. If the previous task's outcome left a moment
earlier, that write would queue behind the outcome's commit.
"""

from collections.abc import Callable
from typing import Final

from anvilmq._transport.clock import Clock, Timer

MAX_HOLD_S: Final = 0.005
"""The longest that a frame waits, however many holders there are."""


class FrameHold:
    """The holders for which the next frame waits. Only the I/O loop can use it."""

    def __init__(self, clock: Clock, wake_writer: Callable[[], None]) -> None:
        self._clock = clock
        self._wake_writer = wake_writer
        self._holders: set[object] = set()
        self._timer: Timer | None = None
        self._has_expired = False

    def add(self, holder: object) -> None:
        self._holders.add(holder)

    def remove(self, holder: object) -> None:
        self._holders.discard(holder)

    def must_wait(self) -> bool:
        """Return whether the writer must wait. It is woken when the time limit has passed."""
        if self._has_expired:
            # These holders are too slow, and must not delay every later frame as well.
            self._holders.clear()
            self._has_expired = False
        if not self._holders:
            self.cancel_timer()
            return False
        if self._timer is None:
            self._timer = self._clock.call_later(MAX_HOLD_S, self._expire)
        return True

    def cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _expire(self) -> None:
        self._timer = None
        self._has_expired = True
        self._wake_writer()
