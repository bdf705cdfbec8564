"""Several namespaces under one operator that can restart, with stand-in workload controllers."""

import asyncio

from msgspec.structs import replace

from anvilmq_operator import model
from anvilmq_operator.controllers.context import Context
from anvilmq_operator.render.names import DEFAULTS, IMAGE, SPEC_HASH
from tests.unit.operator_.harness import OperatorHarness, manual_reconciler

OLD = "registry.test/broker:1"
NEW = "registry.test/broker:2"
BAD = "registry.test/broker:crashes"
TIMEOUT_MS = 600_000


class Fleet:
    """Every namespace's calls go to the harness's one broker."""

    def __init__(self, harness: OperatorHarness) -> None:
        self.harness = harness
        self.api = harness.api
        self.namespaces: list[str] = []
        self._versions: dict[str, str] = {}

    async def create(self, *namespaces, **spec):
        """Create ready Brokers."""
        for namespace in namespaces:
            self.namespaces.append(namespace)
            self.api.put("Namespace", {"metadata": {"name": namespace}})
            self.api.put("Broker", {"metadata": {"name": "default"}, "spec": spec}, namespace)
            await self.harness.work(model.broker_key(namespace))
            self._replace_pods(namespace)
            await self.harness.work(model.broker_key(namespace))

    async def edit(self, namespace, annotations=None, **spec):
        self.api.put(
            "Broker",
            {"metadata": {"name": "default", "annotations": annotations}, "spec": spec},
            namespace,
        )
        await self.settle()

    def make_released(self, namespace):
        """Remove everything that the operator of version 0.6 did not write."""
        self.remove_records(namespace)
        del self.workload(namespace)["metadata"]["annotations"][IMAGE]
        status = self.status(namespace)
        status["conditions"] = [item for item in status["conditions"] if item["type"] != "UpToDate"]

    def remove_records(self, *namespaces):
        """Remove the records that the operator of version 0.7 did not write."""
        for namespace in namespaces:
            for name in (DEFAULTS, SPEC_HASH):
                del self.workload(namespace)["metadata"]["annotations"][name]
            for name in ("defaults", "schemas"):
                self.status(namespace).pop(name, None)

    async def restart(self, image=None, **settings):
        """Replace the operator with one that remembers nothing."""
        harness, before = self.harness, self.harness.ctx
        await before.queue.stop()
        changed = replace(
            before.settings, broker_image=image or before.settings.broker_image, **settings
        )
        harness.ctx = Context(changed, before.kube, before.brokers, before.clock, before.telemetry)
        harness.reconciler = manual_reconciler(harness.ctx)
        await harness.reconciler.load_brokers()
        self._versions.clear()
        await self.settle()

    async def settle(self):
        """Deliver the changes of Brokers, and run the work that is due."""
        while True:
            await self.harness.settle()
            bodies = [self.api.get("Broker", "default", namespace) for namespace in self.namespaces]
            changed = [body for body in bodies if self._is_news(body)]
            for body in changed:
                self.harness.reconciler.handle_event("Broker", "MODIFIED", body)
            await asyncio.sleep(0)
            if not (changed or self.harness.ctx.queue._running):
                return

    def _is_news(self, body):
        metadata = body["metadata"]
        is_news = self._versions.get(metadata["namespace"]) != metadata["resourceVersion"]
        self._versions[metadata["namespace"]] = metadata["resourceVersion"]
        return is_news

    async def reconcile(self, *namespaces):
        for namespace in namespaces:
            await self.harness.work(model.broker_key(namespace))
        await self.settle()

    async def roll_out(self, namespace, **counts):
        """Report a workload's pods as replaced. They are ready unless their image crashes."""
        self._replace_pods(namespace, **counts)
        await self.reconcile(namespace)

    def _replace_pods(self, namespace, **counts):
        live = self.workload(namespace)
        replicas = live["spec"]["replicas"]
        live["status"] = {
            "observedGeneration": live["metadata"]["generation"],
            "currentRevision": "current",
            "updateRevision": "current",
            "replicas": replicas,
            "updatedReplicas": replicas,
            "readyReplicas": 0 if self.image(namespace) == BAD else replicas,
            **counts,
        }

    async def let_time_run_out(self, *namespaces):
        self.harness.clock.advance(TIMEOUT_MS)
        await self.reconcile(*namespaces)

    def workload(self, namespace):
        places = [(kind, namespace, "anvilmq") for kind in model.WORKLOADS]
        return next(self.api.objects[place] for place in places if place in self.api.objects)

    def image(self, namespace):
        return self.workload(namespace)["spec"]["template"]["spec"]["containers"][0]["image"]

    def having(self, image):
        return [namespace for namespace in self.namespaces if self.image(namespace) == image]

    def status(self, namespace):
        return self.api.get("Broker", "default", namespace)["status"]

    def condition(self, namespace, type="UpToDate"):
        return next(item for item in self.status(namespace)["conditions"] if item["type"] == type)

    def reason(self, namespace, type="UpToDate"):
        return self.condition(namespace, type)["reason"]
