"""Relays broadcasts through a bounded log in memory. A reader keeps its own cursor, so it leaves
nothing behind.
"""

from collections import deque
from itertools import islice
from typing import Final, NamedTuple

from anvilmq_broker.clock import Clock
from anvilmq_broker.domain.messages.broadcasts import Broadcast, BroadcastPage, ReadBroadcasts
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.timers import Timers
from anvilmq_broker.ipc import link
from anvilmq_broker.ipc.server import Peer

KEEP_MS: Final = 60_000
MAX_BYTES: Final = 8 << 20
_PAGE_BYTES: Final = 1 << 20
_ITEM_BYTES: Final = 256
"""The overhead counted for each message and name, which also limits the length of the log."""

Responses = list[tuple[Peer, int, BroadcastPage]]


class _Broadcast(NamedTuple):
    number: int
    at_ms: float
    size: int
    broadcast: Broadcast


class Broadcasts:
    """The recent broadcasts, and the calls that are waiting for the next one."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._log: deque[_Broadcast] = deque()
        self._bytes = 0
        # Cursors from before a restart precede the new log.
        self._last = clock.wall_ms() * 1_000 + 1
        self.waiting: dict[str, dict[tuple[str, int, int], tuple[Peer, int, ReadBroadcasts]]] = {}
        self._deadlines: Timers[tuple[str, int, int]] = Timers()

    def execute(self, peer: Peer, call: int, query: Broadcast | ReadBroadcasts) -> None:
        _write(
            self._send(peer, call, query)
            if isinstance(query, Broadcast)
            else self._read(peer, call, query)
        )

    def _send(self, peer: Peer, call: int, broadcast: Broadcast) -> Responses:
        size = sum(
            len(item) + _ITEM_BYTES
            for item in (broadcast.topic, *broadcast.messages, *broadcast.queues)
        )
        self._last += 1
        self._bytes += size
        self._log.append(_Broadcast(self._last, self._clock.monotonic_ms(), size, broadcast))
        self._trim()
        polls = self.waiting.get(broadcast.topic, {})
        readers = [key for key, (_, _, query) in polls.items() if _matches(broadcast, query)]
        return [
            (peer, call, BroadcastPage([], self._last)),
            *(self._respond(key, [broadcast]) for key in readers),
        ]

    def _read(self, peer: Peer, call: int, query: ReadBroadcasts) -> Responses:
        self._trim()
        unread = max(0, self._last - query.after) if query.after else 0
        broadcasts, size = [], 0
        for entry in reversed(list(islice(reversed(self._log), unread))):
            if _matches(entry.broadcast, query):
                broadcasts.append(entry.broadcast)
                if (size := size + entry.size) >= _PAGE_BYTES:
                    return [(peer, call, BroadcastPage(broadcasts, entry.number))]
        if broadcasts or not query.wait_ms:
            return [(peer, call, BroadcastPage(broadcasts, self._last))]
        key = (query.topic, peer.id, call)
        self.waiting.setdefault(query.topic, {})[key] = (peer, call, query)
        self._deadlines.set(key, self._clock.monotonic_ms() + query.wait_ms)
        return []

    def next_ms(self) -> float | None:
        """Return the earliest timeout on the monotonic clock."""
        return self._deadlines.next_ms() if self.waiting else None

    def expire_polls(self) -> None:
        _write(
            [
                self._respond(key, [])
                for key in self._deadlines.pop_due(self._clock.monotonic_ms(), 1_000)
            ]
        )

    def _respond(
        self, key: tuple[str, int, int], broadcasts: list[Broadcast]
    ) -> tuple[Peer, int, BroadcastPage]:
        self._deadlines.drop(key)
        peer, call, query = self.waiting[key[0]].pop(key)
        if not self.waiting[query.topic]:
            del self.waiting[query.topic]
        return peer, call, BroadcastPage(broadcasts, self._last)

    def _trim(self) -> None:
        oldest_ms = self._clock.monotonic_ms() - KEEP_MS
        while self._log and (self._bytes > MAX_BYTES or self._log[0].at_ms < oldest_ms):
            self._bytes -= self._log.popleft().size


def _write(responses: Responses) -> None:
    for peer, call, page in responses:
        peer.send(link.encode_response(call, page))


def _matches(broadcast: Broadcast, query: ReadBroadcasts) -> bool:
    """One side names its queues, and the other side's token must cover all of them."""
    if broadcast.topic != query.topic or bool(broadcast.queues) == bool(query.queues):
        return False
    allowed = query.allowed if broadcast.queues else broadcast.allowed
    return all(queue_scope.allowed(queue, allowed) for queue in broadcast.queues or query.queues)
