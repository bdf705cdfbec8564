"""Counts the open calls and unread responses of each client connection, and limits their totals."""

import time
from collections import Counter
from collections.abc import Callable, Collection
from typing import Final

from anvilmq_broker.gateway.limits import KIB, MIB

DEFAULT_MEMORY_BYTES: Final = 256 * MIB
CONNECTION_BYTES: Final = 56 * KIB
"""The memory that an idle worker needs in the gateway, from `make bench ARGS=connections`."""
TLS_CONNECTION_BYTES: Final = 112 * KIB
MAX_GROWING_CONNECTIONS: Final = 16_384
MIN_REQUEST_BYTES: Final = 128 * MIB
"""The part of a fixed memory limit that connections cannot take."""
SMALL_RESPONSE_BYTES: Final = 16 * KIB
"""Responses up to this size are not counted. The limit on open calls covers them."""
GUARANTEED_CALLS: Final = 4
"""A connection can always open this many calls, so that other clients cannot lock it out."""
STALLED_S: Final = 10.0


class Usage:
    """The resources that clients hold in one gateway. Its limits are proportional to
    `memory_bytes`.

    If `grows` is set, the memory for connections is added to `memory_bytes`. Otherwise it is taken
    out of it.

    Attributes:
        peak_connections: The most connections that have been open at once. Their memory may not
            have been returned.
        memory_is_high: Whether the gateway should buffer as little as possible. The watchdog sets
            this.
        consumed: Bytes read from each connection since the watchdog last reset the count.
        disconnected: The connections that the watchdog has closed since then.
        unread: Bytes of large responses that each connection has yet to read.
        disconnect: Closes client connections. It does nothing unless a watchdog is running.
    """

    def __init__(
        self, memory_bytes: int = DEFAULT_MEMORY_BYTES, *, grows: bool = False, tls: bool = False
    ) -> None:
        self.memory_bytes = memory_bytes
        self._grows = grows
        self._connection_bytes = TLS_CONNECTION_BYTES if tls else CONNECTION_BYTES
        fitting = max(
            memory_bytes // (256 * KIB),
            (memory_bytes - MIN_REQUEST_BYTES) // self._connection_bytes,
        )
        self.max_connections = max(fitting, MAX_GROWING_CONNECTIONS) if grows else fitting
        self.peak_connections = 0
        self.max_calls = memory_bytes // (128 * KIB)
        self.max_unread_bytes = memory_bytes // 12
        self.memory_is_high = False
        self.consumed: Counter[str] = Counter()
        self.disconnected: set[str] = set()
        self.unread: Counter[str] = Counter()
        self.disconnect: Callable[[Collection[str]], None] = lambda _: None
        self._calls: dict[str, int] = {}
        self._total_calls = 0
        self._last_progress_s: dict[str, float] = {}

    @property
    def connections_bytes(self) -> int:
        """The memory that is set aside for connections."""
        needed = self.peak_connections * self._connection_bytes
        return needed if self._grows else min(needed, max(0, self.memory_bytes - MIN_REQUEST_BYTES))

    @property
    def request_bytes(self) -> int:
        """The limit on all the other memory of the process."""
        return self.memory_bytes if self._grows else self.memory_bytes - self.connections_bytes

    def open_call(self, source: str, *, long_lived: bool) -> bool:
        """Count a new call, or return False if there is no capacity for it.

        Long polls and watches (`long_lived`) may use only three quarters of the capacity. Otherwise
        they could lock out the very calls that they are waiting for.
        """
        count = self._calls.get(source, 0)
        if not count:
            # A new connection can have the same address as a closed one.
            self.disconnected.discard(source)
        limit = self.max_calls * 3 // 4 if long_lived else self.max_calls
        # Subtract one call per connection, because each connection already has memory reserved for
        # its first call. GUARANTEED_CALLS keeps other clients from locking this one out.
        if self._total_calls - len(self._calls) >= limit and count >= GUARANTEED_CALLS:
            return False
        self._calls[source] = count + 1
        self._total_calls += 1
        return True

    def close_call(self, source: str) -> None:
        """Stop counting a call that has finished."""
        self._total_calls -= 1
        _subtract(self._calls, source, 1)

    def admits_response(self, source: str, size: int) -> bool:
        """Return whether a response fits. If not, disconnect the clients that stopped reading."""
        # Reserve half of the capacity for the connections that have read all of their responses.
        limit = self.max_unread_bytes // 2 if source in self.unread else self.max_unread_bytes
        if size <= SMALL_RESPONSE_BYTES or self.unread.total() < limit:
            return True
        now_s = time.monotonic()
        if stalled := {
            name: now_s for name, at_s in self._last_progress_s.items() if now_s - at_s >= STALLED_S
        }:
            self._last_progress_s |= stalled
            self.disconnect(stalled)
        return False

    def start_response(self, source: str, size: int) -> None:
        """Count a response that is about to be sent."""
        self.unread[source] += size
        self._last_progress_s.setdefault(source, time.monotonic())

    def finish_response(self, source: str, size: int) -> None:
        """Stop counting a response, because it was sent or its call ended."""
        if _subtract(self.unread, source, size):
            self._last_progress_s[source] = time.monotonic()
        else:
            del self._last_progress_s[source]


def _subtract(counts: dict[str, int], source: str, amount: int) -> int:
    if remaining := counts[source] - amount:
        counts[source] = remaining
    else:
        del counts[source]
    return remaining
