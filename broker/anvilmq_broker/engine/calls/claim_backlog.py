"""Holds back ClaimJobs calls while earlier ones have large unsent responses, so that other calls
can overtake them.
"""

from collections import OrderedDict
from typing import Final

from anvilmq_broker.engine.iteration import Item, Iteration
from anvilmq_broker.ipc.server import Peer

MAX_CLAIMED_BYTES: Final = 2 << 20
"""Claims wait while the claimed payloads in the current batch, or in their gateway's output, exceed
this size.
"""


class ClaimBacklog:
    """The claims that have not run yet, in arrival order per gateway. The gateways' in-flight
    limits bound its size.
    """

    def __init__(self) -> None:
        self._by_peer: dict[Peer, OrderedDict[int, Item]] = {}

    def hold(self, peer: Peer, item: Item, iteration: Iteration) -> bool:
        """Keep a claim if it must wait, and return whether it was kept."""
        if (
            peer not in self._by_peer
            and iteration.claimed_bytes <= MAX_CLAIMED_BYTES
            and _has_capacity(peer)
        ):
            return False
        self._by_peer.setdefault(peer, OrderedDict())[item.call] = item
        return True

    def pending(self) -> bool:
        """Return whether a claim can run in the next batch."""
        return any(map(_has_capacity, self._by_peer))

    def take(self, iteration: Iteration) -> Item | None:
        """Remove and return a claim that can run now, serving the gateways round robin."""
        if not self._by_peer or iteration.claimed_bytes > MAX_CLAIMED_BYTES:
            return None
        peer = next(filter(_has_capacity, self._by_peer), None)
        if peer is None:
            return None
        claims = self._by_peer.pop(peer)
        _, item = claims.popitem(last=False)
        if claims:
            self._by_peer[peer] = claims
        return item

    def cancel(self, peer: Peer, call: int) -> bool:
        """Remove a claim, and return whether it was in the backlog."""
        claims = self._by_peer.get(peer)
        if claims is None or claims.pop(call, None) is None:
            return False
        if not claims:
            del self._by_peer[peer]
        return True


def _has_capacity(peer: Peer) -> bool:
    return peer.closed or (peer.unsent_claim_bytes <= MAX_CLAIMED_BYTES and not peer.saturated)
