"""Counts client connections and reports when they reach the limit, which gRPC enforces without
telling the gateway.
"""

import math
import resource
from contextlib import suppress
from typing import Final

import structlog

from anvilmq_broker.gateway.overload import sockets
from anvilmq_broker.gateway.overload.usage import Usage
from anvilmq_broker.metrics import Gauge, Snapshot

log: Final = structlog.get_logger()

RESERVED_DESCRIPTORS: Final = 64
"""File descriptors that clients cannot use up."""
_INTERVAL_MS: Final = 30_000
"""The shortest time between two warnings, and between two exact counts of many connections."""


class Connections:
    """The client connections of one gateway. Creating this fits `usage.max_connections` to the
    limit on open files.
    """

    def __init__(self, usage: Usage, port: int) -> None:
        self._port = port
        self._usage = usage
        self._count = 0
        self._descriptors = self._other_descriptors = 0
        self._counted_ms = self._warned_ms = -math.inf
        self._remedy = "raise ANVILMQ_GATEWAY_MEMORY or the container's memory limit"
        descriptors = (
            _raise_descriptor_limit(usage.max_connections + RESERVED_DESCRIPTORS)
            - RESERVED_DESCRIPTORS
        )
        if descriptors < usage.max_connections:
            usage.max_connections, self._remedy = (
                max(1, descriptors),
                "raise the limit on open files (ulimit -n)",
            )

    def check(self, now_ms: float) -> None:
        """Update the count, and log a warning if new clients are being turned away."""
        usage, descriptors = self._usage, sockets.count_descriptors()
        # Examining every socket is slow, so usually assume that only the number of clients has
        # changed.
        is_cheap = descriptors <= RESERVED_DESCRIPTORS and descriptors != self._descriptors
        may_be_full = (
            descriptors >= usage.max_connections and now_ms >= self._counted_ms + _INTERVAL_MS
        )
        if is_cheap or may_be_full:
            connections = sockets.count_connections(self._port)
            if sockets.count_descriptors() == descriptors:
                self._other_descriptors = descriptors - connections
            if may_be_full:
                self._counted_ms = now_ms
        self._descriptors, self._count = descriptors, max(0, descriptors - self._other_descriptors)
        usage.peak_connections = max(
            usage.peak_connections, min(self._count, usage.max_connections)
        )
        if self._count >= usage.max_connections and now_ms >= self._warned_ms + _INTERVAL_MS:
            self._warned_ms = now_ms
            text = f"this gateway is closing new connections; {self._remedy}, or raise ANVILMQ_GATEWAYS"
            log.warning("connection_limit_reached", limit=usage.max_connections, text=text)

    def snapshot(self, process: str) -> Snapshot:
        """Return the connection metrics."""
        count = Gauge("anvilmq_connections", "Open client connections. Linux only.", "process")
        count.set(self._count, (process,))
        limit = Gauge(
            "anvilmq_connection_limit",
            "Number of connections at which a gateway closes new ones.",
            "process",
        )
        limit.set(self._usage.max_connections, (process,))
        return [count.family(), limit.family()]


def _raise_descriptor_limit(wanted: int) -> int:
    """Raise the soft limit on open files, which is often only 1,024. Return how many of `wanted`
    are available.
    """
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    soft, hard = (
        wanted if limit == resource.RLIM_INFINITY else min(limit, wanted) for limit in limits
    )
    if soft < hard:
        with suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (hard, limits[1]))
            return hard
    return soft
