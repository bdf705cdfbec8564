"""Read scheduling and the budget for requests in flight."""

import asyncio
from types import SimpleNamespace

import pytest

from anvilmq_broker.gateway.errors import Rejected
from anvilmq_broker.gateway.grpc_wire import GrpcWire
from anvilmq_broker.gateway.limits import KIB, MIB
from anvilmq_broker.gateway.overload import expansion, intake, slots
from anvilmq_broker.gateway.overload.intake import Intake, Lane
from anvilmq_broker.gateway.overload.usage import Usage
from anvilmq_broker.gateway.status import Failure
from anvilmq_proto.v1.flow_service_pb2 import AddFlowBulkRequest
from anvilmq_proto.v1.job_service_pb2 import AddJobStreamRequest
from tests.unit.gateway.harness import PATHS, ErrorDetails, Streaming, run_loop
from tests.unit.gateway.samples import spec


class Uploads:
    """Clients whose messages arrive when the test finishes them. `started` lists the sources being
    read.
    """

    def __init__(self):
        self.timers = []
        self.intake = Intake(Usage(), self.call_later)
        self.started = []
        self.tasks = []
        self._messages = asyncio.Queue()

    def call_later(self, _delay_s, callback):
        self.timers.append(callback)

    async def start(self, sources, lane=Lane.BULK):
        tasks = [asyncio.create_task(self._upload(source, lane)) for source in sources]
        self.tasks += tasks
        await run_loop()
        return tasks

    async def finish_one(self, size=300 * KIB):
        self._messages.put_nowait(bytes(size))
        await run_loop()

    async def advance(self, ms):
        for _ in range(ms // slots.CHECK_MS):
            due, self.timers = self.timers, []
            for callback in due:
                callback()
        await run_loop()

    async def _upload(self, source, lane):
        async def read():
            self.started.append(source)
            return await self._messages.get()

        try:
            return await self.intake.read(read, lane, source)
        except Rejected as error:
            return error.rejection.reason


@pytest.fixture
async def uploads():
    uploads = Uploads()
    yield uploads
    for task in uploads.tasks:
        task.cancel()
    await asyncio.gather(*uploads.tasks, return_exceptions=True)


async def test_connections_take_turns(uploads):
    await uploads.start("aaaab")
    await uploads.finish_one()
    await uploads.finish_one()
    assert uploads.started == ["a", "a", "b"]


async def test_large_messages_pause_each_other_but_not_small_ones(uploads, monkeypatch):
    monkeypatch.setattr(intake, "MIN_PAUSE_S", 0)
    first, second, _ = await uploads.start("aaa")
    await uploads.finish_one(MIB)
    await uploads.finish_one(MIB)
    (small,) = await uploads.start("b")
    await uploads.finish_one()
    assert (first.done(), second.done(), small.done()) == (True, False, True)
    await uploads.advance(slots.CHECK_MS)
    assert second.done()


async def test_uploads_do_not_delay_workers(uploads):
    await uploads.start("abc")
    await uploads.start("w", Lane.WORKER)
    assert uploads.started == ["a", "w"]


async def test_cancelled_calls_free_their_slots(uploads):
    for task in (await uploads.start("abcde"))[:3]:
        task.cancel()
    await run_loop()
    assert uploads.started == ["a", "d"]


async def test_read_needs_no_task_or_timer_and_finishes_after_cancellation(uploads):
    messages, tasks = asyncio.Queue(), asyncio.all_tasks()
    wire = GrpcWire(SimpleNamespace(peer=str, read=messages.get), uploads.intake, Lane.SESSION)
    call = asyncio.create_task(wire.read())
    await run_loop()
    assert (asyncio.all_tasks() - tasks, uploads.timers) == ({call}, [])
    call.cancel()
    await run_loop()
    messages.put_nowait(b"")
    await run_loop()
    assert (call.cancelled(), messages.empty()) == (True, True)


async def test_idle_clients_lose_their_slots_at_a_growing_rate(uploads):
    await uploads.start("a" * 10)
    for expected in (3, 7, 10):
        await uploads.advance(slots.SLOW_MS)
        assert len(uploads.started) == expected
    assert not uploads.timers


async def test_high_memory_use_limits_reads_and_waiting_calls(uploads):
    uploads.intake.usage.memory_is_high = True
    await uploads.start("a" * (1 + intake.MAX_WAITING_UNDER_PRESSURE))
    await uploads.advance(slots.SLOW_MS)
    assert uploads.started == ["a"]
    (busy, quiet) = await uploads.start("ab")
    assert (busy.result(), quiet.done()) == ("OVERLOADED", False)


async def test_budget_spans_rpcs_and_exempts_small_requests(harness):
    large = spec(data=bytes(MIB), content_type="application/octet-stream")
    template = {"name": "t", "root": {"job": large}}
    gates = harness.link.hold()
    bulk = asyncio.create_task(harness.call("AddJobBulk", jobs=[large] * 6))
    small = asyncio.create_task(harness.call("AddJob", job=spec()))
    await harness.engine.settle()
    assert (await harness.rejection("UpsertFlowTemplate", template=template)).reason == "OVERLOADED"
    assert len(gates) == 2
    bulk.cancel()
    await run_loop()
    retry = asyncio.create_task(harness.call("UpsertFlowTemplate", template=template))
    await harness.engine.settle()
    for gate in gates:
        gate.set()
    assert (await retry).template.name == "t"
    await asyncio.gather(bulk, small, return_exceptions=True)


async def test_millions_of_empty_jobs_are_rejected_before_parsing(harness):
    data = AddJobStreamRequest(jobs=[{}]).SerializeToString() * 2_000_000
    with pytest.raises(Failure) as caught:
        await harness.gateway.unary(PATHS["AddJobBulk"], data, {}, None)
    error = ErrorDetails.of(caught.value)
    assert (error.reason, error.field) == ("BATCH_TOO_LARGE", "request")
    async with Streaming(harness, "JobService/AddJobStream") as stream:
        stream.wire.send(data)
        assert await stream.rejection() == error


def test_largest_bulk_of_flows_fits_the_expansion_limit():
    leaf = {"job": spec(labels={"a": "b"}, policy={"max_attempts": 2}), "key": "k", "on_failure": 1}
    flow = AddFlowBulkRequest(roots=[leaf | {"children": [leaf] * 999}]).SerializeToString()
    limit = expansion.MAX_OVERHEAD_BYTES
    assert limit / 2 < 100 * expansion.estimate_overhead(AddFlowBulkRequest, flow, limit) < limit


@pytest.mark.parametrize(
    "data", [b"\xff" * 40_000, b"\x0a\xff\xff\x7f" * 10_000], ids=["varint", "length"]
)
async def test_large_malformed_request_is_reported_like_a_small_one(harness, data):
    reasons = set()
    for request in (data, b"\xff"):
        with pytest.raises(Failure) as caught:
            await harness.gateway.unary(PATHS["AddFlowBulk"], request, {}, None)
        reasons.add(ErrorDetails.of(caught.value).reason)
    assert len(reasons) == 1


def test_idle_workers_use_neither_the_shared_calls_nor_the_memory_for_requests():
    usage = Usage(grows=True)
    assert usage.max_connections >= 5_000
    assert all(usage.open_call(f"worker-{number}", long_lived=False) for number in range(5_000))
    assert all(usage.open_call("producer", long_lived=True) for _ in range(1_000))
    usage.peak_connections = 5_000
    assert usage.request_bytes == usage.memory_bytes


def test_connections_fit_within_a_fixed_memory_limit():
    usage = Usage(512 * MIB)
    usage.peak_connections = usage.max_connections
    assert usage.max_connections >= 5_000
    assert usage.request_bytes >= 128 * MIB
    assert usage.request_bytes + usage.connections_bytes == 512 * MIB
