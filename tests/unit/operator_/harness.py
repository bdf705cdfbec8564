"""An in-process operator with a fake API server, a real in-memory broker and one manual clock for
all three.
"""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from anvilmq import errors
from anvilmq._transport import Method, Transport
from anvilmq._transport.loopback import Loopback
from anvilmq.admin import Admin
from anvilmq_broker.app.inproc import Inproc
from anvilmq_broker.engine.inproc import InprocEngine
from anvilmq_broker.engine.random_source import SystemRandomSource
from anvilmq_broker.store.store import SqlStore
from anvilmq_operator import model
from anvilmq_operator.clients import observe
from anvilmq_operator.clients.kube import Kube
from anvilmq_operator.clients.rpc import Brokers, Endpoint
from anvilmq_operator.controllers.context import Context
from anvilmq_operator.controllers.reconciler import Reconciler
from anvilmq_operator.reasons import TABLE, Condition, Status
from anvilmq_operator.settings import Access, Settings
from anvilmq_operator.telemetry import Telemetry
from anvilmq_proto.v1 import scheduler_service_pb2, system_service_pb2
from tests.support import recycled_memory
from tests.support.clock import FakeClock
from tests.unit.operator_ import direct_requests, reading_settings
from tests.unit.operator_.fake_api import FakeApi, Object, serving
from tests.unit.operator_.manual_queue import ManualQueue

MANAGER = "anvilmq-system/anvilmq"
NAMESPACE = "shop"
_DEFAULT_SETTINGS = reading_settings.read()


class OperatorClock(FakeClock):
    """A fake clock that advances instead of sleeping."""

    async def sleep(self, seconds: float) -> None:
        self.advance(round(seconds * 1_000))
        await asyncio.sleep(0)


class BrokerLink:
    """Connection to the broker that records calls and injects faults.

    Attributes:
        token: The only accepted token. If empty, any token is accepted.
        tokens_by_address: Overrides `token` for individual replicas.
        tls: The required TLS flag and CA certificate. If None, any are accepted.
    """

    def __init__(self, loopback: Loopback) -> None:
        self._loopback = loopback
        self.calls: list[str] = []
        self.requests: list[Any] = []
        self.failures: dict[str, list[errors.AnvilError]] = {}
        self.responses: dict[str, Any] = {}
        self.is_down = False
        self.token = ""
        self.tokens_by_address: dict[str, str] = {}
        self.tls: tuple[bool, str] | None = None

    def __call__(self, endpoint: Endpoint) -> Transport:
        """Open a transport to the endpoint."""
        return _Connection(self, endpoint)

    async def unary(
        self, endpoint: Endpoint, method: Method[Any, Any], request: Any, timeout_s: float
    ) -> Any:
        """Record a call, and forward it to the broker unless the test overrode its outcome."""
        name = method.path.rpartition("/")[2]
        self.calls.append(name)
        self.requests.append(request)
        if self.is_down or self.tls not in (None, (endpoint.tls, endpoint.ca)):
            raise errors.Unavailable("simulated outage")
        if self.tokens_by_address.get(endpoint.address, self.token) not in ("", endpoint.token):
            raise errors.Unauthenticated("the token is not valid", reason="TOKEN_INVALID")
        if self.failures.get(name):
            raise self.failures[name].pop(0)
        if name in self.responses:
            result = self.responses[name]
            return result(request) if callable(result) else result
        return await self._loopback.unary(method, request, timeout_s=timeout_s)


class _Connection:
    def __init__(self, link: BrokerLink, endpoint: Endpoint) -> None:
        self._link = link
        self._endpoint = endpoint

    async def unary(self, method: Method[Any, Any], request: Any, *, timeout_s: float) -> Any:
        return await self._link.unary(self._endpoint, method, request, timeout_s)

    def stream(self, method: Any, requests: Any) -> Any:
        self._link.calls.append(method.path.rpartition("/")[2])
        return self._link._loopback.stream(method, requests)

    async def wait_reachable(self) -> None:
        raise NotImplementedError

    async def close(self) -> None:
        return None


class OperatorHarness:
    """Drives an operator. `deliver` and `delete` simulate watch events, and `settle` runs the
    queued work.
    """

    def __init__(
        self,
        api: FakeApi,
        link: BrokerLink,
        ctx: Context,
        reconciler: Reconciler,
        clock: OperatorClock,
    ) -> None:
        self.api = api
        self.link = link
        self.ctx = ctx
        self.reconciler = reconciler
        self.clock = clock

    async def deliver(self, kind: str, name: str) -> None:
        """Send a watch event for the object and reconcile it."""
        body = self.api.get(kind, name, NAMESPACE)
        self.reconciler.handle_event(kind, "MODIFIED", body)
        if kind in model.KINDS:
            result = model.resource(kind, body)
            self.ctx.registry.from_watch[result.key] = result
            await self.work(result.key)
            self._emit_event(kind, name)

    async def work(self, key: model.Key) -> None:
        """Process a key immediately."""
        queue = self.ctx.queue
        queue.add(key)
        queue._waiting.pop(key).cancel()
        queue._due(key)
        await queue._running[key]
        await asyncio.sleep(0)

    async def delete(self, kind: str, name: str) -> None:
        """Delete the object and send the watch event."""
        self.reconciler.handle_event(kind, "DELETED", self.api.drop(kind, name, NAMESPACE))

    async def settle(self, within_s: float = 0.0) -> None:
        """Run the work that is due within `within_s` seconds, and any immediate follow-up work."""
        queue = self.ctx.queue
        queue.release(within_s)
        for _ in range(40):
            # Running work can queue more, so only a round that finds neither kind ends the wait.
            had_work = bool(queue._waiting or queue._running)
            for key in list(queue._waiting):
                queue._waiting.pop(key).cancel()
                queue._due(key)
            while queue._running:
                await asyncio.gather(*list(queue._running.values()))
                await asyncio.sleep(0)
            for kind, _, name in list(self.api.objects):
                self._emit_event(kind, name)
            if not had_work:
                return
        raise AssertionError(f"the queue did not settle: {sorted(queue._waiting)}")

    async def converge(self, kind: str, name: str) -> None:
        """Send a watch event for the object and run all of the resulting work."""
        await self.deliver(kind, name)
        await self.settle()

    async def apply(self, kind: str, body: dict[str, Any]) -> None:
        """Create or edit an object and run all of the resulting work."""
        self.api.put(kind, body)
        await self.converge(kind, body["metadata"]["name"])

    async def remove(self, kind: str, name: str) -> None:
        """Delete an object and run all of the resulting work."""
        await self.delete(kind, name)
        await self.settle()

    async def resync(self) -> None:
        """Resync the namespace and run all of the resulting work."""
        await self.reconciler.resync.sync_namespace(NAMESPACE)
        await self.settle()

    async def set_broker(self, **spec: Any) -> None:
        """Create or edit the Broker and reconcile it."""
        await self.apply("Broker", {"metadata": {"name": "default"}, "spec": spec})

    async def broker_status(self) -> dict[str, Any]:
        """Reconcile the Broker and return its status, with each condition as "status/reason:
        message" by type.
        """
        await self.converge("Broker", "default")
        status = self.status("Broker", "default")
        return status | {
            c["type"]: f"{c['status']}/{c['reason']}: {c['message']}" for c in status["conditions"]
        }

    def waiting(self) -> set[model.Key]:
        """Return the keys that are queued for later."""
        return {*self.ctx.queue._waiting, *self.ctx.queue.delays}

    def status(self, kind: str, name: str) -> dict[str, Any]:
        result: dict[str, Any] = self.api.get(kind, name).get("status") or {}
        return result

    def reason(self, kind: str, name: str, type: str = "Ready") -> str:
        """Return a condition's reason, or an empty string if the condition is missing."""
        return next(
            (
                c["reason"]
                for c in self.status(kind, name).get("conditions", ())
                if c["type"] == type
            ),
            "",
        )

    def conditions(self, kind: str, name: str) -> dict[str, str]:
        """Map each condition type to "status/reason"."""
        return {
            c["type"]: f"{c['status']}/{c['reason']}" for c in self.status(kind, name)["conditions"]
        }

    async def broker_ready(self) -> None:
        """Create a Broker if necessary and drive it to the Ready state."""
        if ("Broker", NAMESPACE, "default") not in self.api.objects:
            self.api.put("Broker", {"metadata": {"name": "default"}, "spec": {}})
        await self.converge("Broker", "default")
        self.pod_ready()
        await self.deliver("StatefulSet", "anvilmq")
        await self.settle()
        assert self.reason("Broker", "default") == "Available"

    def pod_ready(self, *, ready: bool = True) -> None:
        """Update the StatefulSet's status as its controller would."""
        live = self.api.get("StatefulSet", "anvilmq")
        replicas = live["spec"]["replicas"]
        live["status"] = {
            "observedGeneration": live["metadata"]["generation"],
            "currentRevision": "anvilmq-1",
            "updateRevision": "anvilmq-1",
            "replicas": replicas,
            "updatedReplicas": replicas,
            "readyReplicas": replicas if ready else 0,
        }

    async def definitions(self) -> list[system_service_pb2.Definition]:
        """List the broker's owned definitions."""
        admin = Admin(self.link._loopback)
        response = await admin.list_definitions(system_service_pb2.ListDefinitionsRequest())
        return list(response.definitions)

    async def scheduler(self, name: str) -> scheduler_service_pb2.Scheduler:
        """Fetch a scheduler from the broker."""
        request = scheduler_service_pb2.GetSchedulerRequest(name=name)
        return (await Admin(self.link._loopback).get_scheduler(request)).scheduler

    def _emit_event(self, kind: str, name: str) -> None:
        body = self.api.objects.get((kind, NAMESPACE, name))
        if body is not None and kind in model.KINDS:
            self.reconciler.handle_event(kind, "MODIFIED", body)


def manual_reconciler(ctx: Context) -> Reconciler:
    """Return a reconciler whose delayed work starts only in `OperatorHarness.settle`."""
    reconciler = Reconciler(ctx)
    ctx.queue = ManualQueue(ctx.queue)
    return reconciler


@asynccontextmanager
async def running(
    directory: Path, *, namespaces: tuple[str, ...] = (), over_http: bool = False, **defaults: Any
) -> AsyncIterator[OperatorHarness]:
    """Start an operator, a broker and a fake API server. Only with `over_http` do requests use a
    socket.
    """
    (directory / "token").write_text("operator-token")
    clock, telemetry = OperatorClock(), Telemetry()
    async with _running_broker(clock) as broker, serving(clock) as api:
        link = BrokerLink(Loopback(broker))
        api.put("Namespace", {"metadata": {"name": NAMESPACE}})
        settings = _settings(api.url, directory, namespaces, defaults)
        kube = Kube(settings.access, telemetry)
        if not over_http:
            direct_requests.connect(kube, api)

        async def load(namespace: str) -> Endpoint | None:
            return await observe.endpoint(kube, namespace, "broker.test:50051")

        ctx = Context(settings, kube, Brokers(link, load, telemetry), clock, telemetry)
        reconciler = manual_reconciler(ctx)
        try:
            yield OperatorHarness(api, link, ctx, reconciler, clock)
            check_statuses(api)
        finally:
            await ctx.queue.stop()
            await kube.close()


@asynccontextmanager
async def _running_broker(clock: OperatorClock) -> AsyncIterator[Inproc]:
    with recycled_memory.database() as database:
        store = SqlStore(database, rng=SystemRandomSource())
        broker = Inproc(InprocEngine(store, clock), namespace=NAMESPACE)
        await broker.start()
        try:
            yield broker
        finally:
            await broker.stop()


def check_statuses(api: FakeApi) -> None:
    """Check that every written status is complete and consistent, and uses only allowed reasons."""
    for kind, status in api.statuses:
        result = {c["type"]: c for c in status["conditions"]}
        for item in result.values():
            place = (Condition(item["type"]), Status(item["status"]))
            assert item["reason"] in TABLE[kind].get(place, ()), f"{kind}: {item}"
            assert item["observedGeneration"]
        types = {str(place[0]) for place in TABLE[kind]}
        if result["Reconciling"]["reason"] not in ("Paused", "Deleting"):
            optional = {"RunsHealthy", "Overdue", "DatabaseAvailable", "Reachable", "UpToDate"}
            assert set(result) >= types - optional, f"{kind}: {sorted(result)}"
        both = {
            name
            for name in ("Stalled", "Reconciling")
            if result.get(name, {}).get("status") == "True"
        }
        assert len(both) < 2, f"{kind}: {result}"


def _settings(
    url: str, directory: Path, namespaces: tuple[str, ...], defaults: dict[str, Any]
) -> Settings:
    import msgspec

    return msgspec.structs.replace(
        _DEFAULT_SETTINGS,
        manager=MANAGER,
        watch_namespaces=namespaces,
        broker_image="registry.test/broker:1",
        broker_defaults=msgspec.convert(defaults, model.BrokerDefaults),
        inline_handlers=True,
        runner_image="registry.test/operator:1",
        broker_address="broker.test:50051",
        http_address=("127.0.0.1", 0),
        access=Access(url, directory / "token", directory / "ca.crt"),
    )


def make_scheduler(name: str = "nightly", **spec: Any) -> Object:
    """Build a JobScheduler with a cron expression."""
    base = {
        "schedule": "30 2 * * *",
        "timeZone": "Europe/Berlin",
        "jobTemplate": {"queue": "reports", "name": "nightly", "data": {"format": "pdf"}},
    }
    return {"metadata": {"name": name}, "spec": base | spec}


def write_kubeconfig(directory: Path, server: str) -> Path:
    config = {
        "current-context": "test",
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "clusters": [{"name": "test", "cluster": {"server": server}}],
        "users": [{"name": "test", "user": {"token": "laptop"}}],
    }
    path = directory / "kubeconfig"
    path.write_text(json.dumps(config))
    return path


async def delete_broker(harness):
    """Delete the Broker and its objects, and give the operator time to create a default one."""
    for (kind, _, name), live in list(harness.api.objects.items()):
        if live["metadata"].get("ownerReferences"):
            harness.api.drop(kind, name)
    await harness.remove("Broker", "default")
    await harness.settle(within_s=6)


def pod_template(harness):
    return harness.api.get("StatefulSet", "anvilmq")["spec"]["template"]
