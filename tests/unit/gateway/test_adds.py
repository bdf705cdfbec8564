"""Pipelining, ordering and error handling of AddJobStream."""

import asyncio
from typing import Any

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.gateway.streams.adds import MAX_IN_FLIGHT
from anvilmq_proto.v1 import job_service_pb2
from tests.support.clock import START_MS
from tests.support.rules import rule
from tests.unit.gateway.harness import FakeWire, Streaming, run_loop
from tests.unit.gateway.samples import spec

METHOD = "JobService/AddJobStream"


def batch(count: int = 1, **fields: Any) -> job_service_pb2.AddJobStreamRequest:
    return job_service_pb2.AddJobStreamRequest(jobs=[spec()] * count, **fields)


@rule("1.10")
async def test_responses_follow_request_order(harness) -> None:
    gates = harness.link.hold()
    async with Streaming(harness, METHOD) as stream:
        stream.wire.send(batch(2, producer_id="p", seq=1))
        stream.wire.send(batch(1, producer_id="p", seq=2))
        await run_loop()
        assert [command.seq for command in harness.link.of(AddJobs)] == [1, 2]
        gates[1].set()
        await run_loop()
        assert stream.wire.unread == 0
        gates[0].set()
        assert list((await stream.wire.receive()).job_ids) == [
            ids.encode(START_MS, 1),
            ids.encode(START_MS, 2),
        ]
        assert list((await stream.wire.receive()).job_ids) == [ids.encode(START_MS, 3)]


async def test_in_flight_batches_are_bounded(harness) -> None:
    gates = harness.link.hold()
    async with Streaming(harness, METHOD) as stream:
        for _ in range(MAX_IN_FLIGHT + 9):
            stream.wire.send(batch())
        await run_loop(200)
        assert len(gates) == MAX_IN_FLIGHT
        gates[0].set()
        await stream.wire.receive()
        await run_loop()
        assert len(gates) == MAX_IN_FLIGHT + 1


async def test_rejected_batch_does_not_end_stream(harness) -> None:
    async with Streaming(harness, METHOD) as stream:
        bad = batch(1)
        bad.jobs.append(spec(priority=-1))
        stream.wire.send(bad)
        stream.wire.send(batch(0))
        stream.wire.send(batch(1, seq=1))
        error = [(await stream.wire.receive()).refused for _ in range(3)]
        assert [(item.reason, item.index, item.field) for item in error] == [
            ("INVALID_FIELD", 1, "priority"),
            ("INVALID_FIELD", 0, "jobs"),
            ("INVALID_FIELD", 0, "producer_id"),
        ]
        await harness.admin.call("AddJobBulk", jobs=[spec()], producer_id="p", seq=5)
        stream.wire.send(batch(producer_id="p", seq=1))
        response = await stream.wire.receive()
        assert (response.refused.reason, response.refused.code, len(response.job_ids)) == (
            "SEQUENCE_STALE",
            9,
            0,
        )
        stream.wire.send(batch())
        assert len((await stream.wire.receive()).job_ids) == 1


async def test_per_item_mode_reports_invalid_item_separately(harness) -> None:
    async with Streaming(harness, METHOD) as stream:
        mixed = batch(1, atomic=job_service_pb2.ATOMICITY_PER_ITEM)
        mixed.jobs.append(spec(queue="!"))
        stream.wire.send(mixed)
        response = await stream.wire.receive()
        assert [bool(job_id) for job_id in response.job_ids] == [True, False]
        assert [(item.index, item.field) for item in response.errors] == [(1, "queue")]


async def test_half_closed_stream_sends_pending_responses(harness) -> None:
    gates = harness.link.hold()
    async with Streaming(harness, METHOD) as stream:
        stream.wire.send(batch())
        stream.wire.close()
        await run_loop()
        assert not stream.task.done()
        gates[0].set()
        await stream.finished()
        assert stream.wire.unread == 1


async def test_malformed_request_ends_stream(harness) -> None:
    async with Streaming(harness, METHOD) as stream:
        stream.wire.send(b"\xff\xff")
        assert (await stream.rejection()).reason == "MALFORMED_MESSAGE"


async def test_lost_engine_ends_stream_with_unavailable(harness) -> None:
    await harness.engine.stop()
    async with Streaming(harness, METHOD) as stream:
        stream.wire.send(batch())
        error = await stream.rejection()
        assert (error.code, error.reason) == (14, "NOT_READY")


async def test_client_disconnect_cancels_pending_results(harness) -> None:
    harness.link.hold()
    async with Streaming(harness, METHOD) as stream:
        for _ in range(3):
            stream.wire.send(batch())
        await run_loop()
        stream.task.cancel()
        await run_loop()
        assert [future.cancelled() for future in harness.link.futures] == [True] * 3


async def test_shutdown_sends_pending_responses_then_ends_stream(harness) -> None:
    gates = harness.link.hold()
    async with Streaming(harness, METHOD) as stream:
        stream.wire.send(batch())
        await run_loop()
        draining = asyncio.ensure_future(harness.gateway.drain(1_000))
        await run_loop()
        stream.wire.send(batch())
        gates[0].set()
        assert len((await stream.wire.receive()).job_ids) == 1
        assert (await stream.rejection()).reason == "DRAINING"
        await draining
        assert len(gates) == 1


async def test_adds_are_attributed_to_their_connection(harness) -> None:
    request = job_service_pb2.AddJobRequest(job=spec()).SerializeToString()
    await harness.gateway.unary(
        "/anvilmq.v1.JobService/AddJob", request, {}, None, "ipv4:10.0.0.7:1"
    )
    bulk = job_service_pb2.AddJobBulkRequest(jobs=[spec()]).SerializeToString()
    await harness.gateway.unary(
        "/anvilmq.v1.JobService/AddJobBulk", bulk, {}, None, "ipv4:10.0.0.7:2"
    )
    wire = FakeWire(job_service_pb2.AddJobStreamResponse)
    wire.send(job_service_pb2.AddJobStreamRequest(jobs=[spec()]))
    wire.close()
    await harness.gateway.stream("/anvilmq.v1.JobService/AddJobStream", wire, {}, "ipv4:10.0.0.7:3")
    assert harness.link.sources == [f"ipv4:10.0.0.7:{n}" for n in (1, 2, 3)]
