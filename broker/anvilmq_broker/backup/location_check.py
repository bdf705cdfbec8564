"""Tracks when a broker lists its backup location to learn whether it needs a first backup.

Every attempt at that backup follows a new listing. Otherwise an empty database could become the
newest backup of a location that has received others meanwhile, and would be restored instead.
A broker without a schedule lists its bucket once, and only logs a failure.
"""

from anvilmq_broker.backup.timing import RETRY_MS
from anvilmq_broker.clock import Clock


class LocationCheck:
    """Due at startup, and repeated until the location is known to have a backup.

    Attributes:
        is_running: Whether the listing, or the backup that follows it, is in progress.
        error: Why the latest listing failed.
    """

    def __init__(self, clock: Clock, *, is_needed: bool) -> None:
        self._clock = clock
        self._due_ms = clock.monotonic_ms() if is_needed else None
        self._is_postponed = False
        self.is_running = False
        self.error = ""

    def due_ms(self, *, is_delayed_by_hold: bool) -> float | None:
        """Return the monotonic time of the next listing, or None if none is needed now."""
        if self.is_running or (self._is_postponed and is_delayed_by_hold):
            return None
        return self._due_ms

    def begin(self) -> None:
        """Record that a listing has started."""
        self.is_running = True

    def retry(self, error: str = "") -> None:
        """List again after a delay, because the listing or the backup has failed."""
        self._end(self._clock.monotonic_ms() + RETRY_MS, error)

    def postpone(self) -> None:
        """List again as soon as a backup can start."""
        self._is_postponed = True
        self._end(self._clock.monotonic_ms())

    def finish(self) -> None:
        """Stop checking, because the location has a backup."""
        self._end(None)

    def _end(self, due_ms: float | None, error: str = "") -> None:
        self._due_ms = due_ms
        self.is_running = False
        self.error = error
