"""Measures the CPU time that an operation takes in every process."""

import re
import resource
import sys
import time
from collections.abc import Callable
from typing import NamedTuple

from bench import usage
from bench.broker import Broker
from bench.delaying_proxy import Proxy


class Cost(NamedTuple):
    """The cost of an operation. `cpu_ms` includes `broker_ms`."""

    cpu_ms: float
    broker_ms: float
    elapsed_ms: float
    round_trips: float


class Meter:
    """Collects the costs of named operations.

    It counts the broker, this process, the child processes that have exited, and `clients`, which
    holds the IDs of those that keep running. With a `proxy`, it also counts the round trips to
    PostgreSQL.
    """

    def __init__(self, broker: Broker, only: re.Pattern[str], proxy: Proxy | None = None) -> None:
        self.broker = broker
        self.clients: list[int] = []
        self.costs: dict[str, Cost] = {}
        self._only = only
        self._proxy = proxy

    def once(self, name: str, action: Callable[[], object], operations: int = 1) -> None:
        """Record the cost of each operation that one call of the action performs."""
        if not self._only.search(name):
            return
        print(f"  {name}", file=sys.stderr)
        round_trips_before = self._round_trips()
        # The broker is read first and last, so that the client's time leaves out that work.
        broker_before = self._broker_s()
        clients_before = self._clients_s()
        began = time.monotonic()
        action()
        elapsed_s = time.monotonic() - began
        clients_s = self._clients_s() - clients_before
        broker_s = self._broker_s() - broker_before
        scale = 1_000 / operations
        self.costs[name] = Cost(
            (clients_s + broker_s) * scale,
            broker_s * scale,
            elapsed_s * scale,
            (self._round_trips() - round_trips_before) / operations,
        )

    def repeat(self, name: str, action: Callable[[], object], times: int) -> None:
        """Record the mean cost of an action, after one call that is not counted."""

        def run_all() -> None:
            for _ in range(times):
                action()

        if self._only.search(name):
            action()
            self.once(name, run_all, times)

    def _round_trips(self) -> int:
        return self._proxy.round_trips() if self._proxy else 0

    def _broker_s(self) -> float:
        return sum(self.broker.cpu_s().values())

    def _clients_s(self) -> float:
        exited = resource.getrusage(resource.RUSAGE_CHILDREN)
        running_s = sum(usage.cpu_s(pid) for pid in self.clients)
        return time.process_time() + exited.ru_utime + exited.ru_stime + running_s
