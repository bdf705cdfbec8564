"""Decides how many replicas a WorkerPool needs."""

import math

import msgspec

from anvilmq_operator.pools import PoolSpec


class Demand(msgspec.Struct, frozen=True):
    """The jobs in a pool's queues that need a worker. `total` includes the `active` ones."""

    total: int = 0
    active: int = 0


class Scaler:
    """Scales up immediately, and down to the highest need of the last `scaleDownSeconds`."""

    def __init__(self, replicas: int, now_ms: float) -> None:
        """Treat the current size as needed until now, because earlier demand is unknown."""
        self._needed_at_ms = {replicas: now_ms}

    def replicas(self, spec: PoolSpec, demand: Demand | None, now_ms: float) -> int:
        """Record the demand and return the size of the pool. Unknown demand keeps the size."""
        needed = (
            max(self._needed_at_ms)
            if demand is None
            else math.ceil(demand.total / spec.concurrency)
        )
        since_ms = now_ms - spec.replicas.scale_down_seconds * 1_000
        self._needed_at_ms = {
            count: at_ms for count, at_ms in self._needed_at_ms.items() if at_ms > since_ms
        }
        self._needed_at_ms[spec.replicas.clamp(needed)] = now_ms
        return spec.replicas.clamp(max(self._needed_at_ms))
