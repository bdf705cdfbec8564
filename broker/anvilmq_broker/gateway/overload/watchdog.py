"""Enforces a gateway's memory limit, including the buffers that gRPC fills on its own threads."""

import asyncio
import os
import signal
from collections import Counter
from collections.abc import Collection
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

import structlog

from anvilmq_broker import heap
from anvilmq_broker.gateway.limits import MAX_MESSAGE_BYTES, MIB
from anvilmq_broker.gateway.overload import sockets
from anvilmq_broker.gateway.overload.usage import Usage

log: Final = structlog.get_logger()

INTERVAL_CPU_S: Final = 0.01
HIGH: Final = 0.45
CRITICAL: Final = 0.8
MAX_BUFFERED: Final = 0.2
"""The fraction of the limit that unparsed requests may occupy while memory use is high."""
KEPT_BYTES: Final = MAX_MESSAGE_BYTES + 4 * MIB
"""The total that connections keep buffered after shedding. The largest message still fits."""
_HYSTERESIS_BYTES: Final = 8 * MIB
_CHECKS_PER_BASELINE: Final = 500
_TRANSPORT_NICE: Final = 10


class Watchdog:
    """Compares resident memory with the limit, and with its HIGH and CRITICAL fractions."""

    def __init__(self, usage: Usage, port: int) -> None:
        self._usage = usage
        self._port = port
        self._loop = asyncio.get_running_loop()
        self._baseline: Counter[str] = Counter()
        """The bytes that each connection had received when `Usage.consumed` was last reset."""
        self._checks = 0
        self._lowest_since_shed = 0
        usage.disconnect = self._disconnect

    def start(self) -> None:
        """Check memory whenever the process has used another INTERVAL_CPU_S of CPU time."""
        signal.signal(signal.SIGPROF, self._on_timer)
        signal.siginterrupt(signal.SIGPROF, False)
        signal.setitimer(signal.ITIMER_PROF, INTERVAL_CPU_S)

    def stop(self) -> None:
        """Stop checking."""
        signal.signal(signal.SIGPROF, signal.SIG_IGN)

    def _on_timer(self, *_: object) -> None:
        # This can interrupt any Python code. The timer is restarted last, so that checks cannot
        # interrupt each other.
        try:
            set_aside, limit = self._usage.connections_bytes, self._usage.request_bytes
            resident = heap.resident_bytes() - set_aside
            if resident > limit:
                heap.trim()
                if heap.resident_bytes() - set_aside > limit:
                    os._exit(heap.EXIT_MEMORY_EXCEEDED)
            if resident > limit * HIGH:
                _deprioritize_transport()
            self.check(resident)
        finally:
            signal.setitimer(signal.ITIMER_PROF, INTERVAL_CPU_S)

    def check(self, resident: int) -> None:
        """Record whether memory use is high, and shed load if it is high and still growing.

        `resident` is the resident memory in bytes, excluding what is set aside for connections.
        """
        usage = self._usage
        limit = usage.request_bytes
        high_threshold = limit * HIGH
        if usage.memory_is_high:
            high_threshold -= _HYSTERESIS_BYTES
        is_high = resident > high_threshold
        usage.memory_is_high = is_high
        self._checks += 1
        is_reset_due = not is_high and self._checks >= _CHECKS_PER_BASELINE
        tracks_too_many_connections = len(usage.consumed) > 4 * usage.max_connections
        if is_reset_due or tracks_too_many_connections:
            self._reset_byte_counts()
        self._lowest_since_shed = min(resident, self._lowest_since_shed)
        is_growing = resident > self._lowest_since_shed + _HYSTERESIS_BYTES
        if is_high and is_growing:
            self._lowest_since_shed = resident
            self._shed(critical=resident > limit * CRITICAL)

    def _reset_byte_counts(self) -> None:
        """Restart the estimate of each connection's buffered bytes from zero.

        The estimate is the bytes received since the baseline, minus the bytes consumed. It needs a
        regular reset, because protocol overhead and entries for closed connections accumulate in
        it.
        """
        self._baseline = Counter(sockets.bytes_received(self._port))
        self._usage.consumed = Counter()
        self._usage.disconnected = set()
        self._checks = 0

    def _shed(self, *, critical: bool) -> None:
        """If too many bytes are buffered, close the connections that have the most."""
        usage = self._usage
        received = Counter(sockets.bytes_received(self._port))
        buffered = received - self._baseline - usage.consumed
        if critical:
            buffered.update({source: usage.unread[source] for source in received})
        elif buffered.total() <= usage.request_bytes * MAX_BUFFERED:
            return
        excess, sources = buffered.total() - KEPT_BYTES, set()
        for source, size in buffered.most_common():
            if excess <= 0:
                break
            sources.add(source)
            excess -= size
        if sources:
            self._disconnect(sources)

    def _disconnect(self, sources: Collection[str]) -> None:
        sockets.disconnect(self._port, sources)
        self._usage.disconnected.update(sources)
        # The interrupted code may hold the logger's lock.
        self._loop.call_soon_threadsafe(lambda: log.warning("load_shed", connections=len(sources)))


@cache
def _deprioritize_transport() -> None:
    """Lower the priority of gRPC's threads, once. When CPU is scarce, they would fill memory
    between two checks.
    """
    nice = os.nice(0) + _TRANSPORT_NICE
    for thread in Path("/proc/self/task").iterdir():
        with suppress(OSError):
            if (thread / "comm").read_bytes().startswith((b"event_engine", b"lifeguard")):
                os.setpriority(os.PRIO_PROCESS, int(thread.name), nice)
