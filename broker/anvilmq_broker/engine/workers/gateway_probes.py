"""Confirms that the gateways are running before a lease expires or an attempt times out.

A frozen gateway stays connected, but holds back its workers' renewals and results.
"""

import math
from typing import Final

from anvilmq_broker.engine.workers.leases import MAX_RECONNECT_MS, REPORT_MS
from anvilmq_broker.ipc import link
from anvilmq_broker.ipc.server import Hub, Peer

MAX_SILENCE_MS: Final = MAX_RECONNECT_MS + REPORT_MS
"""A gateway that is silent for this long is ignored, because its workers have had time to connect
to another one.
"""
_PROBE: Final = link.encode(0, link.Probe())


class GatewayProbes:
    """Sends one round of probes at a time. All times are on the monotonic clock."""

    def __init__(self, hub: Hub) -> None:
        self._hub = hub
        self._pending: dict[Peer, float] = {}
        self._round_began_ms: float | None = None
        self._caught_up_ms = self._confirmed_ms = -math.inf

    def confirmed_ms(self, due_ms: float | None, now_ms: float) -> float:
        """Return the latest time at which every gateway was running. Start a round if `due_ms` is
        later but has passed.
        """
        if (
            self._round_began_ms is None
            and due_ms is not None
            and self._confirmed_ms < due_ms <= now_ms
        ):
            self._round_began_ms = now_ms
            self._pending = {
                peer: at_ms for peer, at_ms in self._pending.items() if not peer.closed
            }
            for peer in self._hub.peers():
                if peer not in self._pending:
                    self._pending[peer] = now_ms
                    peer.send(_PROBE)
        if self._round_began_ms is not None and now_ms >= self._round_ends_ms():
            self._confirmed_ms, self._round_began_ms = self._round_began_ms, None
        return self._confirmed_ms

    def responded(self, peer: Peer, now_ms: float) -> None:
        """Record a response. A gateway that was slow gets as much time again to forward its
        workers' messages.
        """
        waited_ms = now_ms - self._pending.pop(peer, now_ms)
        self._caught_up_ms = max(self._caught_up_ms, now_ms + min(waited_ms, REPORT_MS))

    def next_ms(self, due_ms: float | None) -> float | None:
        """Return when to call `confirmed_ms`, given when the next lease or timeout is due."""
        return due_ms if self._round_began_ms is None else self._round_ends_ms()

    def _round_ends_ms(self) -> float:
        silent = (
            at_ms + MAX_SILENCE_MS for peer, at_ms in self._pending.items() if not peer.closed
        )
        return max((self._caught_up_ms, *silent))
