"""Paces a worker's outcomes and step results after a stream has broken with some of them in flight.

A proxy may reset a stream that exceeds a size, which is 1 MB for nginx. Resending everything at
once would then break each new stream before the broker had acknowledged anything.
"""

from typing import Final

BATCH_BYTES: Final = 256 << 10
"""The size of a paced batch. A larger item is sent by itself."""
PACED_ABOVE_BYTES: Final = 64 << 10
"""A stream that breaks with less in flight causes no pacing, which would slow down small jobs."""
TRUSTED_AFTER_BYTES: Final = 4 << 20
"""Pacing ends once a stream has carried this much."""
JAMMED_AFTER_STREAMS: Final = 3


class Pacing:
    """Tracks what the latest streams have stored."""

    def __init__(self) -> None:
        self.is_active = False
        """Whether each batch must be small, and must wait for the previous acknowledgement."""
        self.is_paused = False
        """Whether batches must wait for a pong, so that a jammed worker can renew its leases."""
        self._stored_bytes = 0
        self._has_stored = False
        self._fruitless_streams = 0

    @property
    def is_jammed(self) -> bool:
        """Whether several streams in a row have broken without storing what they were sent."""
        return self._fruitless_streams >= JAMMED_AFTER_STREAMS

    def stored(self, size: int) -> None:
        """Record that the broker has acknowledged a batch. Its size matters only while pacing."""
        self._has_stored = True
        self._fruitless_streams = 0
        self._stored_bytes += size
        if self._stored_bytes >= TRUSTED_AFTER_BYTES:
            self.is_active = False

    def disconnected(self, bytes_in_flight: int) -> None:
        if bytes_in_flight and not self._has_stored:
            self._fruitless_streams += 1
        if bytes_in_flight > PACED_ABOVE_BYTES or self.is_jammed:
            self.is_active = True
        self.is_paused = self.is_jammed
        self._stored_bytes = 0
        self._has_stored = False
