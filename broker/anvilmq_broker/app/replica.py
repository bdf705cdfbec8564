"""The supervisor's view of leader election, which it passes on to the gateways, /statusz, /metrics
and /demand.
"""

from collections.abc import Mapping
from typing import Final

from anvilmq_broker import metrics
from anvilmq_broker.app import link_server
from anvilmq_broker.app.child import Child
from anvilmq_broker.app.control import Fatal, camel_case, link_credentials
from anvilmq_broker.app.settings import Settings
from anvilmq_broker.domain.leadership import ElectionStatus
from anvilmq_broker.domain.messages.demand import Demand

_DEMAND_TIMEOUT_S: Final = 5.0
_STALE_AFTER_S: Final = 5.0
_CONNECTING: Final = ElectionStatus(
    reason="connecting", message="the engine is connecting to the database"
)
_NOT_RESPONDING: Final = ElectionStatus(
    reason="database_not_responding",
    message="the engine is not responding, probably because PostgreSQL is not",
)


class Replica:
    """Derives this replica's role from its engine's reports. On an embedded store, a running engine
    is the leader.

    `children` and `startup_errors` are the supervisor's live mappings, keyed by process name.
    """

    def __init__(
        self, settings: Settings, children: Mapping[str, Child], startup_errors: Mapping[str, Fatal]
    ) -> None:
        self._name = settings.replica
        self._children = children
        self._startup_errors = startup_errors
        self._route: ElectionStatus | None = None
        self.credentials = link_credentials(settings)

    @property
    def status(self) -> ElectionStatus:
        """The current role, leader and state of the database."""
        engine = self._children.get("engine")
        if (fatal := self._startup_errors.get("engine")) is not None:
            return ElectionStatus(reason=fatal.reason, message=fatal.message)
        if engine is None or engine.election is None:
            return ElectionStatus("leader") if engine is not None and engine.ready else _CONNECTING
        if engine.election.database_available and engine.unresponsive_s() > _STALE_AFTER_S:
            return _NOT_RESPONDING
        return engine.election

    def route_gateways(self) -> None:
        """Send the last known leader to the gateways. It may still be serving if only this replica
        lost the database.
        """
        if self.credentials is None:
            return
        if (status := self.status).leader is not None:
            self._route = status
        for child in self._children.values():
            if self._route is not None and child.name != "engine":
                child.route(self._route)

    async def demand(self, queue: str) -> Demand | None:
        """Return a queue's demand from the leader, or None if it is unavailable."""
        engine = self._children.get("engine")
        if engine is not None and engine.ready:
            return await engine.fetch_demand(queue, _DEMAND_TIMEOUT_S)
        leader = self._route.leader if self._route else None
        if self.credentials is None or leader is None or not leader.candidate.host:
            return None
        return await link_server.fetch_demand(leader.candidate, self.credentials, queue)

    async def demand_if_leader(self, instance_id: str, queue: str) -> Demand | None:
        """Respond to another replica's query, unless it is addressed to a different engine."""
        status = self.status
        if (
            status.role != "leader"
            or status.leader is None
            or status.leader.candidate.instance_id != instance_id
        ):
            return None
        return await self._children["engine"].fetch_demand(queue, _DEMAND_TIMEOUT_S)

    def describe(self, *, ready: bool) -> dict[str, object]:
        """Return the body of /statusz."""
        status = self.status
        link_errors = (child.link_error for child in self._children.values() if child.link_error)
        return {
            "replica": self._name,
            "role": status.role,
            "ready": ready,
            "leader": status.leader.candidate.name if status.leader else "",
            "epoch": status.leader.epoch if status.leader else 0,
            "linkError": next(link_errors, "") if status.leader else "",
            "database": {
                "available": status.database_available,
                "reason": camel_case(status.reason),
                "message": status.message,
            },
        }

    def snapshot(self, *, ready: bool) -> metrics.Snapshot:
        """Return the election metrics."""
        status = self.status
        leader = metrics.Gauge(
            "anvilmq_leader", "1 if this replica runs the active engine. PostgreSQL only."
        )
        leader.set(float(status.role == "leader"))
        epoch = metrics.Gauge(
            "anvilmq_leader_epoch",
            "Increases with each election, and is 0 while no leader is known. PostgreSQL only.",
        )
        epoch.set(status.leader.epoch if status.leader else 0)
        available = metrics.Gauge(
            "anvilmq_database_available", "1 if this replica can use the database. PostgreSQL only."
        )
        available.set(float(status.database_available))
        serving = metrics.Gauge(
            "anvilmq_replica_ready",
            "1 if this replica's gateways are connected to the leader. PostgreSQL only.",
        )
        serving.set(float(ready))
        return [gauge.family() for gauge in (leader, epoch, available, serving)]
