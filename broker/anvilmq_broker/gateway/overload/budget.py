"""Limits the total size of the unary requests that a gateway is processing."""

from typing import Final

from anvilmq_broker.gateway.errors import low_memory, overloaded
from anvilmq_broker.gateway.limits import KIB, MAX_MESSAGE_BYTES, MIB, Limits
from anvilmq_broker.gateway.methods import Method
from anvilmq_broker.gateway.overload import expansion
from anvilmq_broker.ipc.fair_share import MAX_OVERSHOOT, FairShare

SMALL_REQUEST_BYTES: Final = 32 * KIB
"""Requests up to this size are not counted, so large ones cannot crowd them out."""
SHARED_BYTES: Final = 6 * MIB
"""Above this many bytes in flight, each connection gets an equal share. The hard limit is four
times this value.
"""
_BYTES_PER_FLOW_NODE: Final = 600


class RequestBudget:
    """Admits large requests before they are parsed. Workers have their own budget, so adds cannot
    block settlements.
    """

    def __init__(self, limits: Limits) -> None:
        self._workers = FairShare(SHARED_BYTES)
        self._others = FairShare(SHARED_BYTES)
        self._max_overhead = max(
            expansion.MAX_OVERHEAD_BYTES,
            limits.max_flow_bulk * limits.max_flow_nodes * _BYTES_PER_FLOW_NODE,
        )

    def take(self, method: Method, data: bytes, source: str) -> int:
        """Count a request and return the amount to release afterwards. Raises Rejected if it does
        not fit.
        """
        if len(data) <= SMALL_REQUEST_BYTES:
            return 0
        share = self._share(method)
        free = SHARED_BYTES * MAX_OVERSHOOT - share.total
        scan_limit = self._max_overhead if free >= MAX_MESSAGE_BYTES else free - len(data)
        overhead = expansion.estimate_overhead(method.request, data, scan_limit)
        expansion.check(overhead, self._max_overhead)
        # Cap the counted size, so that the largest request leaves some of the budget for other
        # connections.
        size = min(len(data) + overhead, MAX_MESSAGE_BYTES)
        if not share.admits(source, size):
            raise low_memory() if share is self._workers else overloaded()
        share.take(source, size)
        return size

    def release(self, method: Method, size: int, source: str) -> None:
        """Stop counting a request that has finished."""
        if size:
            self._share(method).release(source, size)

    def _share(self, method: Method) -> FairShare:
        return self._workers if method.label.startswith("WorkerService/") else self._others
