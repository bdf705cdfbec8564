"""An operator with a broker on a file, whose data can be backed up and restored."""

import copy
import shutil
import uuid
from contextlib import asynccontextmanager

from msgspec.structs import replace

from anvilmq._transport.loopback import Loopback
from anvilmq.admin import Admin
from anvilmq_broker.app.inproc import Inproc
from anvilmq_broker.domain.messages.storage import RestoreOrigin
from anvilmq_broker.engine.inproc import InprocEngine
from anvilmq_broker.engine.random_source import SystemRandomSource
from anvilmq_proto.v1 import flow_service_pb2, scheduler_service_pb2
from anvilmq_proto.v1 import system_service_pb2 as pb
from tests.support.store_driver import file_store
from tests.unit.operator_.harness import NAMESPACE, running
from tests.unit.operator_.restores.cluster import Cluster


def in_git(kind, name, **spec):
    annotations = {"argocd.argoproj.io/tracking-id": name}
    return {"kind": kind, "metadata": {"name": name, "annotations": annotations}, "spec": spec}


class Site:
    def __init__(self, harness, directory):
        self.harness = harness
        self.cluster = Cluster(harness)
        self._directory = directory
        self._broker = None

    async def serve(self, backup=None, *, hold=True, data_dir=None):
        """Start the broker on an empty database, on a restored backup, or on its current data."""
        await self.stop()
        self._data_dir = data_dir or self._directory / uuid.uuid4().hex
        if backup is not None:
            source, made_ms = backup
            shutil.copytree(source, self._data_dir)
            store = self._store()
            origin = RestoreOrigin(self.harness.clock.wall_ms(), "a.db", made_ms)
            store.finish_restore(store.start(), origin.restored_at_ms, hold=hold, origin=origin)
            store.stop()
        store = self._store()
        self._engine = InprocEngine(store, self.harness.clock, held=True)
        self._broker = Inproc(self._engine, namespace=NAMESPACE)
        await self._broker.start()
        self.harness.link._loopback = Loopback(self._broker)
        self.admin = Admin(self.harness.link._loopback)
        self.cluster.responses.pop("GetServerInfo", None)
        # Only a broker with its own processes reports these.
        connection = self._broker._broker
        connection.hello = replace(
            connection.hello, store_id=self._data_dir.name, restore_origin=store.restore_origin()
        )

    @property
    def data_dir(self):
        return self._data_dir

    def _store(self):
        return file_store(self._data_dir, rng=SystemRandomSource())

    async def stop(self):
        if self._broker is not None:
            await self._broker.stop()
            self._broker = None

    async def back_up(self):
        await self.stop()
        backup = shutil.copytree(self._data_dir, self._directory / uuid.uuid4().hex)
        await self.serve(data_dir=self._data_dir)
        return backup, self.harness.clock.wall_ms()

    async def apply(self, *manifests):
        """Apply one sync wave, in which each resource is new."""
        for manifest in copy.deepcopy(manifests):
            manifest["metadata"]["uid"] = str(uuid.uuid4())
            self.harness.api.put(manifest["kind"], manifest)
        for manifest in manifests:
            await self.harness.converge(manifest["kind"], manifest["metadata"]["name"])
        await self.resync()

    async def resync(self):
        await self.harness.reconciler.resync.sync_namespace(NAMESPACE)
        await self.harness.reconciler.poller.poll()
        await self.harness.settle(within_s=2)

    async def advance(self, by_ms):
        await self._engine.advance(by_ms)

    async def resume(self):
        await self.admin.resume_broker(pb.ResumeBrokerRequest())

    async def is_held(self):
        info = await self.admin.get_server_info(pb.GetServerInfoRequest())
        return bool(info.restore_held_at_ms)

    async def flows(self):
        listed = await self.admin.list_flows(flow_service_pb2.ListFlowsRequest())
        return [root.job_id for root in listed.roots]

    async def records(self):
        listed = await self.admin.list_run_records(pb.ListRunRecordsRequest(namespace=NAMESPACE))
        return {record.name: record for record in listed.records}

    async def waiting(self):
        return {one.name: one.owner.waiting for one in await self.harness.definitions()}

    async def ticks(self, name):
        """Return the outcome of each tick, oldest first."""
        request = scheduler_service_pb2.ListTicksRequest(name=name)
        ticks = sorted((await self.admin.list_ticks(request)).ticks, key=lambda tick: tick.at_ms)
        names = {
            number: name.removeprefix("TICK_OUTCOME_").lower()
            for name, number in scheduler_service_pb2.TickOutcome.items()
        }
        return [names[tick.outcome] for tick in ticks for _ in range(tick.count)]


@asynccontextmanager
async def site(directory, backup=None, *, after_ms=0):
    """Start a new cluster that has only a Broker, which restores `backup` after that delay."""
    async with running(directory) as harness:
        started = Site(harness, directory)
        if backup is not None:
            harness.clock.advance(backup[1] + after_ms - harness.clock.wall_ms())
        try:
            await started.serve(backup)
            await harness.reconciler.resync.audit()
            await started.cluster.start()
            yield started
        finally:
            await started.stop()
