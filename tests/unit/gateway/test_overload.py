"""Read pacing, load shedding and the budget for requests in flight."""

import asyncio

import pytest

from anvilmq_broker.gateway.errors import Rejected
from anvilmq_broker.gateway.limits import KIB, MIB
from anvilmq_broker.gateway.overload import expansion, intake, pressure
from anvilmq_broker.gateway.overload.intake import Intake, Lane
from anvilmq_broker.gateway.status import Failure
from anvilmq_proto.v1.flow_service_pb2 import AddFlowBulkRequest
from anvilmq_proto.v1.job_service_pb2 import AddJobStreamRequest
from tests.unit.gateway.harness import PATHS, ErrorDetails, Streaming, run_loop
from tests.unit.gateway.samples import spec


class Uploads:
    """Clients whose messages arrive when the test finishes them. `started` lists the sources being read."""

    def __init__(self):
        self.memory = 0
        self.intake = Intake(pressure.Pressure(lambda: self.memory))
        self.started = []
        self.tasks = []
        self._messages = asyncio.Queue()

    async def start(self, sources, lane=Lane.BULK):
        tasks = [asyncio.create_task(self._upload(source, lane)) for source in sources]
        self.tasks += tasks
        await run_loop()
        return tasks

    async def finish_one(self):
        self._messages.put_nowait(bytes(100 * KIB))
        await run_loop()

    async def advance(self, ms, clients=0):
        for _ in range(ms // intake.CHECK_MS + 1):
            self.intake.check(clients)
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
    for _ in uploads.started:
        await uploads.finish_one()


async def test_quiet_connection_overtakes_a_busy_one(uploads):
    await uploads.start("aaaab")
    assert uploads.started == ["a", "a"]
    await uploads.finish_one()
    assert uploads.started == ["a", "a", "b"]


async def test_uploads_do_not_delay_workers(uploads):
    await uploads.start("abc")
    await uploads.start("w", Lane.WORKER)
    assert uploads.started == ["a", "b", "w"]


async def test_cancelled_calls_free_their_slots(uploads):
    for task in (await uploads.start("abcde"))[:3]:
        task.cancel()
    await run_loop()
    assert uploads.started == ["a", "b", "d", "e"]


async def test_cancelling_a_call_lets_its_read_finish(uploads):
    message = asyncio.Future()
    call = asyncio.create_task(uploads.intake.read_now(lambda: message, Lane.SESSION))
    await run_loop()
    call.cancel()
    await run_loop()
    assert (call.cancelled(), message.cancelled()) == (True, False)
    message.set_result(b"")
    await run_loop()


async def test_idle_clients_lose_their_slots_at_a_growing_rate(uploads):
    await uploads.start("a" * 20)
    for expected in (6, 14, 20):
        await uploads.advance(intake.SLOW_MS)
        assert len(uploads.started) == expected


async def test_high_memory_use_limits_reads_and_waiting_calls(uploads):
    uploads.memory = pressure.HIGH_BYTES + 1
    await uploads.start("a" * (intake.READ_SLOTS + intake.MAX_WAITING_UNDER_PRESSURE))
    await uploads.advance(intake.SLOW_MS)
    assert len(uploads.started) == intake.READ_SLOTS
    (busy, quiet) = await uploads.start("ab")
    assert (busy.result(), quiet.done()) == ("OVERLOADED", False)


async def test_sessions_are_shed_only_if_memory_keeps_growing(uploads):
    (upload,), (session,) = await uploads.start("a"), await uploads.start("w", Lane.SESSION)
    uploads.memory = pressure.CRITICAL_BYTES + 1
    await uploads.advance(1_000)
    assert (upload.result(), session.done()) == ("NOT_READY", False)
    uploads.memory += 32 * MIB
    await uploads.advance(0)
    assert session.result() == "NOT_READY"


async def test_unexpected_large_frame_under_pressure_ends_the_add_streams(uploads):
    (other,) = await uploads.start("a", Lane.ADD_STREAM)
    uploads.memory = pressure.HIGH_BYTES + 1
    with pytest.raises(Rejected, match="low on memory"):
        await uploads.intake.read_now(lambda: asyncio.sleep(0, bytes(3 * MIB)), Lane.ADD_STREAM)
    assert await other == "NOT_READY"


async def test_a_large_fleet_is_not_treated_as_overload(uploads):
    (upload,) = await uploads.start("a")
    uploads.memory = pressure.CRITICAL_BYTES + 1
    await uploads.advance(0, clients=2_000)
    assert not upload.done()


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


@pytest.mark.parametrize("data", [b"\xff" * 40_000, b"\x0a\xff\xff\x7f" * 10_000], ids=["varint", "length"])
async def test_large_malformed_request_is_reported_like_a_small_one(harness, data):
    reasons = set()
    for request in (data, b"\xff"):
        with pytest.raises(Failure) as caught:
            await harness.gateway.unary(PATHS["AddFlowBulk"], request, {}, None)
        reasons.add(ErrorDetails.of(caught.value).reason)
    assert len(reasons) == 1
