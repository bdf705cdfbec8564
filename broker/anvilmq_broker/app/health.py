"""Derives the probe responses and metrics from the state of the broker's processes."""

import asyncio
import importlib.metadata
from collections import Counter
from collections.abc import Mapping
from typing import Final

from anvilmq_broker import metrics
from anvilmq_broker.app.child import Child
from anvilmq_broker.app.control import Fatal
from anvilmq_broker.app.demand import DemandEndpoint
from anvilmq_broker.app.replica import Replica
from anvilmq_broker.app.settings import Settings
from anvilmq_common.probes import Page, Response

_LIVENESS_TIMEOUT_S: Final = 15.0
"""/livez fails if a child takes longer than this to respond to a heartbeat."""
_READINESS_TIMEOUT_S: Final = 2.2
"""/readyz fails if a child takes longer than this to respond to a heartbeat.

The limit allows for a 2-second transaction and still detects a frozen child within 3 seconds.
"""
_METRICS_TIMEOUT_S: Final = 2.0


class Health:
    """Serves the HTTP endpoints. The supervisor keeps the attributes and the mappings that it
    passes up to date.

    Attributes:
        started: Whether the broker has been ready at least once.
        stopping: Whether shutdown has begun.
        restarts: The number of restarts, by process name.
    """

    def __init__(
        self,
        settings: Settings,
        replica: Replica,
        children: Mapping[str, Child],
        failed_to_start: Mapping[str, Fatal],
    ) -> None:
        self.started = False
        self.stopping = False
        self.restarts = Counter[str]()
        self._settings = settings
        self._replica = replica
        self._children = children
        self._failed_to_start = failed_to_start
        self._on_postgres = settings.store == "postgres"

    def pages(self) -> dict[str, Page]:
        """Return the handler for each path."""
        return {
            "/livez": lambda _: self._live(),
            "/readyz": lambda _: self._readyz(),
            "/startupz": lambda _: self._startupz(),
            "/metrics": lambda _: self._metrics(),
            "/demand": DemandEndpoint(self._replica.demand).get,
            "/statusz": lambda _: self._statusz(),
        }

    def is_ready(self) -> bool:
        """Return whether the broker can serve clients."""
        if self.stopping or len(self._children) != 1 + self._settings.gateways:
            return False
        # Ignore gateways that cannot restart, for example because the port is unavailable. One is
        # enough.
        gateways = [
            child
            for name, child in self._children.items()
            if name not in ("engine", *self._failed_to_start)
        ]
        engine = self._children["engine"]
        forwards = self._replica.credentials is not None and not engine.ready
        return bool(gateways) and all(map(_serves, gateways)) and (forwards or _serves(engine))

    def depends_on_database(self, child: Child) -> bool:
        """Return whether a database server can block the child. Such a child is restarted instead
        of failing /livez.
        """
        return self._on_postgres and child.name == "engine"

    async def _readyz(self) -> Response:
        if not self.is_ready():
            return 503, self._unready_reason()
        # An unready broker would leave its Service, and nobody could connect to delete jobs.
        return 200, "ready, but the data volume is full\n" if self._is_disk_full() else "ready\n"

    async def _startupz(self) -> Response:
        # A failing startup probe would restart a container that is only waiting for PostgreSQL or
        # for a leader.
        started = self.started or any(
            child.election is not None for child in self._children.values()
        )
        return (200, "started\n") if started else (503, self._unready_reason())

    async def _statusz(self) -> Response:
        return 200, self._replica.describe(ready=self.is_ready()) | {
            "diskFull": self._is_disk_full()
        }

    def _is_disk_full(self) -> bool:
        fatal = self._failed_to_start.get("engine")
        if fatal is not None and fatal.reason == "storage_full":
            return True
        return any(child.disk_full for child in self._children.values())

    async def _live(self) -> Response:
        """Check that the children respond to heartbeats. Liveness deliberately ignores the disk."""
        children = [
            child for child in self._children.values() if not self.depends_on_database(child)
        ]
        silent = [
            child.name
            for child in children
            if child.ready and child.unresponsive_s() > _LIVENESS_TIMEOUT_S
        ]
        return (503, f"no response from {', '.join(silent)}\n") if silent else (200, "alive\n")

    async def _metrics(self) -> Response:
        running = [child for child in self._children.values() if child.ready]
        snapshots = await asyncio.gather(
            *(child.fetch_metrics(_METRICS_TIMEOUT_S) for child in running)
        )
        merged = metrics.merge(
            [self._snapshot(), *(snapshot for snapshot in snapshots if snapshot)]
        )
        return 200, metrics.render(merged)

    def _unready_reason(self) -> str:
        serving = {name for name, child in self._children.items() if _serves(child)}
        named = ["engine", *(f"gateway-{index}" for index in range(self._settings.gateways))]
        waiting = (
            "stopping"
            if self.stopping
            else f"waiting for {', '.join(n for n in named if n not in serving)}"
        )
        if self._is_disk_full():
            waiting += ": the data volume is full"
        elif self._on_postgres and (message := self._replica.status.message):
            waiting += f": {message}"
        return f"{waiting}\n"

    def _snapshot(self) -> metrics.Snapshot:
        build = metrics.Gauge(
            "anvilmq_build_info",
            "Reports the broker version as a label. The value is always 1.",
            "version",
        )
        build.set(1, (importlib.metadata.version("anvilmq"),))
        restarts = metrics.Counter(
            "anvilmq_restarts_total", "Restarts of the engine and gateway processes.", "process"
        )
        for name in self._children:
            restarts.add((name,), self.restarts[name])
        election = self._replica.snapshot(ready=self.is_ready()) if self._on_postgres else []
        return [build.family(), restarts.family(), *election]


def _serves(child: Child) -> bool:
    return child.serving and child.unresponsive_s() <= _READINESS_TIMEOUT_S
