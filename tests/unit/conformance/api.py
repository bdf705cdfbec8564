"""A broker that tests call through its public API, on each database."""

from anvilmq_broker.engine.inproc import InprocEngine
from anvilmq_proto.v1.event_service_pb2 import WatchEventsRequest
from tests.support import bundles, graphs
from tests.support.clock import FakeClock
from tests.support.faulty_transport import run_until_idle
from tests.unit.gateway.harness import GatewayHarness, Streaming


class Api(GatewayHarness):
    """A gateway and an engine that can be restarted."""

    def __init__(self, open_store):
        self.clock = FakeClock()
        self._open_store = open_store

    async def start(self):
        self.store = self._open_store()
        engine = InprocEngine(self.store, self.clock, held=True)
        await engine.start()
        super().__init__(engine, await engine.connect(), self.clock, admin=self)

    async def restart(self):
        await self.engine.stop()
        await self.start()

    async def stored(self, **conditions):
        """Return the jobs that match, oldest first."""
        return list(
            (
                await self.call("ListJobs", filter=conditions, oldest_first=True, page_size=1_000)
            ).jobs
        )

    async def run(self, outcome="COMPLETE", *, result=b"", **fields):
        """Add a job, end it with this outcome, and return its ID."""
        (delivery,) = await self.start_jobs(**fields)
        await self.settle(delivery, outcome, result=result, non_retryable=True)
        return delivery.job_id

    async def work(self, fail=(), queue=bundles.QUEUE):
        """Run jobs until none is ready, and return their names."""
        names = []
        while deliveries := await self.claim(100, queue):
            for delivery in deliveries:
                names.append(delivery.name)
                await self.settle(
                    delivery, "FAIL" if delivery.name in fail else "COMPLETE", non_retryable=True
                )
        return names

    async def add_graph(self, *steps, **fields):
        return (await self.call("AddFlow", root=graphs.root(*steps, **fields))).flow_id

    async def put_template(
        self, name, *steps, pinned=False, version="", concurrency=None, **fields
    ):
        policy = {} if pinned else {"update_policy": "UPDATE_POLICY_ALL_RUNS"}
        template = {
            "name": name,
            "root": graphs.root(*steps, **fields),
            "version": version,
            **policy,
        }
        template |= {} if concurrency is None else {"concurrency": concurrency}
        return (await self.call("UpsertFlowTemplate", template=template)).template

    async def call_child(self, caller, **child):
        """Add a call named "call" to a running job, and return the child's ID."""
        lease = {"job_id": caller.job_id, "lease_token": caller.lease_token}
        merged = await self.call(
            "AddFlowMerge", lease=lease, call=True, children=[{"key": "call", **child}]
        )
        return merged.children[0].job_id

    def metric(self, name):
        """Return the values of a metric by their labels."""
        (family,) = [family for family in self.engine.snapshot() if family.name == name]
        return {tuple(sample.labels): sample.value for sample in family.samples}

    async def events(self, *kinds, **filters):
        """Replay the stored events of these kinds."""
        async with Streaming(self, "EventService/WatchEvents") as stream:
            wanted = [f"EVENT_KIND_{kind}" for kind in kinds]
            stream.wire.send(
                WatchEventsRequest(cursor="oldest", kinds=wanted, include_payload=True, **filters)
            )
            await run_until_idle()
            await stream.wire.receive()
            return list((await stream.wire.receive()).events)
