"""Setting and then removing an optional field leaves the objects as they were.

The controllers run in the test's process, one reconciliation at a time. No pod becomes ready, so no
Broker waits for a turn.
"""

import asyncio
import contextlib

import msgspec
import pytest

from anvilmq_operator import model
from anvilmq_operator.clients.kube import Kube
from anvilmq_operator.clients.rpc import Brokers
from anvilmq_operator.clock import SystemClock
from anvilmq_operator.controllers.brokers import broker
from anvilmq_operator.controllers.context import Context
from anvilmq_operator.controllers.pools.pool import PoolController
from anvilmq_operator.plan.upgrades import runner_upgrade
from anvilmq_operator.settings import Access
from anvilmq_operator.telemetry import Telemetry
from bench.pod_scale import control_plane
from tests.e2e.reverts import fields
from tests.unit.operator_ import reading_settings
from tests.unit.operator_.harness import manual_reconciler
from tools.cluster import chart

pytestmark = [pytest.mark.thorough, pytest.mark.timeout(900)]

KINDS = (
    *("StatefulSet", "Deployment", "Service", "ServiceAccount", "Secret"),
    *("NetworkPolicy", "PodDisruptionBudget", "RoleBinding", "PersistentVolumeClaim"),
)
COUNTERS = ("deployment.kubernetes.io/revision", "anvilmq.io/retried-at", runner_upgrade.CHANGES)
"""Annotations that record history."""
KEPT = {"tls.autoCertificate": ["Secret/anvilmq-auto-tls"]}
"""The CA is kept as long as the data, so that clients still trust it if TLS is enabled again."""
ON_VOLUME = {"networkPolicy": {"enabled": True}, "dashboard": {"enabled": True}}
ON_POSTGRES = {"storage": {"postgres": {"secretRef": {"name": "anvilmq-postgres"}}}}
WORKERS = {"queues": ["reports"], "image": "registry.test/reports:1", "app": "shop:app"}
RUNNER = {"queues": ["reports"], "handlers": [fields.POD_HANDLER]}


@pytest.fixture(scope="module")
def plane(tmp_path_factory):
    with control_plane.running(
        tmp_path_factory.mktemp("plane"), chart.DIRECTORY, is_measured=False
    ) as running:
        (running.directory / "token").write_text(running.token)
        yield running


class Namespace:
    """A namespace whose resources are reconciled on request."""

    def __init__(self, kube, settings, name):
        self._kube = kube
        self._settings = settings
        self._name = name

    async def apply(self, kind, name, spec):
        metadata = {"name": name, "namespace": self._name}
        await self._kube.apply(
            {"apiVersion": model.API_VERSION, "kind": kind, "metadata": metadata, "spec": spec}
        )

    async def with_broker(self, spec):
        await self.apply(model.BROKER, "default", spec)
        return await self._reconcile({})

    async def with_pool(self, spec):
        await self.apply(model.WORKER_POOL, "reports", spec)
        return await self._reconcile({})

    async def with_defaults(self, defaults):
        return await self._reconcile(defaults)

    async def _reconcile(self, defaults):
        """Run a new operator with these defaults, and return the resulting objects."""
        settings = msgspec.structs.replace(
            self._settings, broker_defaults=msgspec.convert(defaults, model.BrokerDefaults)
        )
        telemetry = Telemetry()
        ctx = Context(
            settings, self._kube, Brokers(None, None, telemetry), SystemClock(), telemetry
        )
        reconciler = manual_reconciler(ctx)
        try:
            await reconciler.load_brokers()
            await broker.reconcile(ctx, model.broker_key(self._name))
            await PoolController(ctx).reconcile(model.Key(model.WORKER_POOL, self._name, "reports"))
        finally:
            await ctx.queue.stop()
        lists = await asyncio.gather(*map(self._objects, KINDS))
        return {name: content for objects in lists for name, content in objects.items()}

    async def _objects(self, kind):
        selector = "app.kubernetes.io/managed-by=anvilmq-operator"
        listed = self._kube.list(kind, self._name, label_selector=selector)
        return {f"{kind}/{live['metadata']['name']}": _content(live) async for live in listed}

    async def wait_for_claim(self):
        while not await self._objects("PersistentVolumeClaim"):  # noqa: ASYNC110 - the claim has no event to await
            await asyncio.sleep(0.1)


def _content(live):
    metadata = live["metadata"]
    annotations = {
        name: value
        for name, value in metadata.get("annotations", {}).items()
        if name not in COUNTERS
    }
    body = {name: value for name, value in live.items() if name not in ("metadata", "status")}
    return body | {
        "labels": metadata["labels"],
        "annotations": annotations,
        "owners": metadata.get("ownerReferences"),
    }


@contextlib.asynccontextmanager
async def new_namespace(plane, name, spec):
    """Provide a namespace that has a Broker with this spec."""
    plane.kubectl("create", "namespace", name)
    settings = msgspec.structs.replace(
        reading_settings.read(),
        manager="anvilmq-system/anvilmq",
        watch_namespaces=(name,),
        broker_image="registry.test/broker:1",
        runner_image="registry.test/operator:1",
        broker_address="",
        http_address=("127.0.0.1", 0),
        access=Access(plane.url, plane.directory / "token", plane.certificate),
    )
    kube = Kube(settings.access, Telemetry())
    try:
        namespace = Namespace(kube, settings, name)
        await namespace.with_broker(spec)
        if "storage" not in spec:
            await namespace.wait_for_claim()
        yield namespace
    finally:
        await kube.close()


async def check_each(subject, schemas, base, reconcile):
    without_effect = set()
    leftovers = {}
    applied, reverted = None, None
    for path, schema in schemas.items():
        without_field, with_field = fields.before_and_after(base, path, schema)
        original = reverted if without_field == applied else await reconcile(without_field)
        changed = await reconcile(with_field)
        if changed == original:
            without_effect.add(path)
        reverted = await reconcile(without_field)
        applied = without_field
        if names := [
            name for name in original | reverted if original.get(name) != reverted.get(name)
        ]:
            leftovers[path] = names
    assert leftovers == {path: KEPT[path] for path in KEPT.keys() & schemas.keys()}
    assert without_effect == fields.WITHOUT_EFFECT[subject] & schemas.keys()


def needs_postgres(path):
    return path == "replicas" or path.startswith("storage.postgres")


async def test_fields_of_a_broker_on_a_volume(plane):
    schemas = {
        path: schema
        for path, schema in fields.of_resource("brokers").items()
        if not needs_postgres(path)
    }
    async with new_namespace(plane, "volume", ON_VOLUME) as namespace:
        await check_each("Broker", schemas, ON_VOLUME, namespace.with_broker)


async def test_fields_of_a_broker_on_postgres(plane):
    schemas = {
        path: schema
        for path, schema in fields.of_resource("brokers").items()
        if needs_postgres(path) or path.startswith("podTemplate")
    }
    async with new_namespace(plane, "postgres", ON_POSTGRES) as namespace:
        await check_each("Broker", schemas, ON_POSTGRES, namespace.with_broker)


async def test_fields_of_a_pool(plane):
    async with new_namespace(plane, "pool", {}) as namespace:
        await check_each(
            "WorkerPool", fields.of_resource("workerpools"), WORKERS, namespace.with_pool
        )


async def test_broker_defaults(plane):
    async with new_namespace(plane, "defaults", {"dashboard": {"enabled": True}}) as namespace:
        await namespace.with_pool(RUNNER)
        base = {"networkPolicy": {"enabled": True}}
        await check_each(
            "brokerDefaults", fields.of_broker_defaults(), base, namespace.with_defaults
        )
