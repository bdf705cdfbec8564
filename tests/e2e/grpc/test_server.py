"""The gRPC server: malformed requests, size limits, health checks, streams and shutdown."""

import asyncio
import socket
from contextlib import closing
from typing import Any

import grpc
import msgspec
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc

from anvilmq_broker.gateway import server
from anvilmq_broker.gateway.methods import METHODS, SERVICES, Method
from anvilmq_broker.gateway.server import BindFailed, Binding, Server
from anvilmq_proto.v1 import job_service_pb2, types_pb2
from anvilmq_proto.v1 import worker_service_pb2 as pb
from tests.e2e.grpc.serving import call, reason_of, serving, stream
from tests.support.rules import rule

MIB = 1 << 20
SPEC = types_pb2.JobSpec(queue="q", name="n")
ADD = job_service_pb2.AddJobRequest(job=SPEC)
NO_SUCH_CALL = msgspec.structs.replace(
    METHODS["/anvilmq.v1.JobService/AddJob"], path="/anvilmq.v1.JobService/None"
)


def opening(worker_id: str = "w") -> pb.WorkRequest:
    pools = [pb.Pool(id=1, queues=["q"])]
    return pb.WorkRequest(
        open=pb.WorkRequest.Open(worker=pb.WorkerIdentity(worker_id=worker_id), pools=pools)
    )


@rule("7")
async def test_every_rpc_rejects_malformed_protobuf() -> None:
    async with serving() as broker, broker.channel() as channel:
        for path, method in METHODS.items():
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await send_garbage(channel, method)
            assert reason_of(caught.value) == "MALFORMED_MESSAGE", path


@rule("7")
@pytest.mark.parametrize("method", ["Check", "Watch"])
async def test_health_service_rejects_malformed_protobuf(method: str) -> None:
    async with serving() as broker, broker.channel() as channel:
        rpc: Any = channel.unary_stream(f"/grpc.health.v1.Health/{method}")
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await rpc(b"\xff\xff", timeout=20).read()
        assert caught.value.code() is grpc.StatusCode.INVALID_ARGUMENT
        assert reason_of(caught.value) == "MALFORMED_MESSAGE"


async def send_garbage(channel: Any, method: Method) -> None:
    """Call the method with bytes that are not valid protobuf."""
    if method.client_streaming:
        streaming = channel.stream_stream(method.path)(timeout=20)
        await streaming.write(b"\xff\xff")
        await streaming.read()
    elif method.server_streaming:
        await channel.unary_stream(method.path)(b"\xff\xff", timeout=20).read()
    else:
        await channel.unary_unary(method.path)(b"\xff\xff", timeout=20)


async def test_unknown_method_is_unimplemented() -> None:
    async with serving() as broker, broker.channel() as channel:
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await send_garbage(channel, NO_SUCH_CALL)
        assert caught.value.code() is grpc.StatusCode.UNIMPLEMENTED


async def test_error_message_preserves_unicode_and_newlines() -> None:
    async with serving() as broker, broker.channel() as channel:
        request = job_service_pb2.AddJobRequest(
            job=types_pb2.JobSpec(queue="q", name="n", headers={"Ü\n": ""})
        )
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await call(channel, "JobService/AddJob", request)
        assert reason_of(caught.value) == "INVALID_FIELD"
        assert "Ü\n" in (caught.value.details() or "")


@rule("1.10")
async def test_message_over_20_mib_is_rejected_and_channel_stays_usable() -> None:
    async with serving() as broker, broker.channel() as channel:
        request = job_service_pb2.AddJobBulkRequest(jobs=[types_pb2.JobSpec(data=b"x" * MIB)] * 21)
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await call(channel, "JobService/AddJobBulk", request)
        assert caught.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
        assert (await call(channel, "JobService/AddJob", ADD)).job_id


async def test_health_service_reports_liveness_and_readiness() -> None:
    async with serving() as broker, broker.channel() as channel:
        stub: Any = health_pb2_grpc.HealthStub(channel)

        async def check(service: str) -> int:
            request = health_pb2.HealthCheckRequest(service=service)
            return int((await stub.Check(request, timeout=20)).status)

        for ready in (True, False):
            await broker.server.serving(ready)
            expected = (
                health_pb2.HealthCheckResponse.SERVING
                if ready
                else health_pb2.HealthCheckResponse.NOT_SERVING
            )
            assert {await check(service) for service in SERVICES} == {expected}
            assert await check("") == health_pb2.HealthCheckResponse.SERVING


async def test_jobs_are_added_and_completed_over_streams() -> None:
    async with serving() as broker, broker.channel() as channel:
        adds, work = (
            stream(channel, "JobService/AddJobStream"),
            stream(channel, "WorkerService/Work"),
        )
        await work.write(opening())
        assert (await work.read()).HasField("opened")
        await work.write(pb.WorkRequest(credits=[pb.Credit(pool=1, jobs=5)]))
        await adds.write(
            job_service_pb2.AddJobStreamRequest(jobs=[SPEC, SPEC], producer_id="p", seq=1)
        )
        job_ids = list((await adds.read()).job_ids)
        deliveries = list((await work.read()).deliveries)
        assert [item.job_id for item in deliveries] == job_ids
        settlements = [
            pb.Settlement(
                job_id=item.job_id, lease_token=item.lease_token, outcome="SETTLE_OUTCOME_COMPLETE"
            )
            for item in deliveries
        ]
        await work.write(
            pb.WorkRequest(settle=pb.SettleJobsRequest(seq=9, settlements=settlements))
        )
        (settled,) = (await work.read()).settled
        assert (settled.seq, list(settled.states)) == (9, [types_pb2.JOB_STATE_COMPLETED] * 2)
        for item in (adds, work):
            await item.done_writing()
            assert await item.read() is grpc.aio.EOF
            assert await item.code() is grpc.StatusCode.OK


@rule("1.4")
async def test_worker_resumes_lease_after_reconnecting() -> None:
    async with serving() as broker, broker.channel() as channel:
        work = stream(channel, "WorkerService/Work")
        await work.write(opening())
        await work.read()
        await work.write(pb.WorkRequest(credits=[pb.Credit(pool=1, jobs=1)]))
        await call(channel, "JobService/AddJob", ADD)
        (delivery,) = (await work.read()).deliveries
        work.cancel()
        again = stream(channel, "WorkerService/Work")
        resuming = opening()
        resuming.open.resume.add(job_id=delivery.job_id, lease_token=delivery.lease_token)
        await again.write(resuming)
        assert list((await again.read()).opened.interrupts) == []
        settlement = pb.Settlement(
            job_id=delivery.job_id,
            lease_token=delivery.lease_token,
            outcome="SETTLE_OUTCOME_COMPLETE",
        )
        await again.write(pb.WorkRequest(settle=pb.SettleJobsRequest(settlements=[settlement])))
        assert list((await again.read()).settled[0].errors) == []
        again.cancel()


async def test_new_session_replaces_previous_session_of_same_worker() -> None:
    async with serving() as broker, broker.channel() as channel:
        first, second = stream(channel, "WorkerService/Work"), stream(channel, "WorkerService/Work")
        for item in (first, second):
            await item.write(opening())
            assert (await item.read()).HasField("opened")
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await first.read()
        assert caught.value.code() is grpc.StatusCode.ABORTED
        assert reason_of(caught.value) == "SESSION_REPLACED"
        second.cancel()


async def test_shutdown_ends_streams_and_long_polls_and_closes_port() -> None:
    async with serving() as broker, broker.channel() as channel:
        work, adds = (
            stream(channel, "WorkerService/Work"),
            stream(channel, "JobService/AddJobStream"),
        )
        await work.write(opening())
        await work.read()
        await adds.write(job_service_pb2.AddJobStreamRequest(jobs=[SPEC]))
        await adds.read()
        claim = pb.ClaimJobsRequest(
            worker=pb.WorkerIdentity(worker_id="c"), queues=["other"], max_jobs=1
        )
        claim.wait_ms = 15_000
        claiming = asyncio.ensure_future(call(channel, "WorkerService/ClaimJobs", claim))
        await _until_claimed(channel)
        stopping = asyncio.ensure_future(broker.server.stop(10))
        assert (await work.read()).HasField("go_away")
        for ending in (claiming, adds.read(), work.read()):
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await ending
            assert reason_of(caught.value) == "DRAINING"
        await stopping
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await call(channel, "JobService/AddJob", ADD)
        assert caught.value.code() is grpc.StatusCode.UNAVAILABLE


async def _until_claimed(channel: grpc.aio.Channel) -> None:
    """Wait until the polling worker is listed, which shows that its claim has reached the
    engine.
    """
    workers = 1
    while workers < 2:
        workers = len(
            (await call(channel, "WorkerService/ListWorkers", pb.ListWorkersRequest())).workers
        )


async def test_two_servers_share_a_port() -> None:
    async with serving() as broker:
        port = int(broker.address.rpartition(":")[2])
        other = Server(broker.broker.gateway, Binding("127.0.0.1", port))
        assert await other.start() == port
        await other.stop(0)


async def test_bind_failure_names_the_address() -> None:
    async with serving() as broker:
        with socket.create_server(("127.0.0.1", 0)) as occupied:
            binding = Binding(*occupied.getsockname())
            with pytest.raises(BindFailed, match=binding.address):
                await Server(broker.broker.gateway, binding).start()


def test_ipv6_host_is_bracketed() -> None:
    assert Binding("::", 5).address == "[::]:5"
    assert Binding("[::1]", 5).address == "[::1]:5"
    assert Binding("127.0.0.1", 5).address == "127.0.0.1:5"


@pytest.mark.thorough
async def test_thousands_of_concurrent_calls_all_get_responses(monkeypatch) -> None:
    # gRPC cancels calls that have been queued for 30 seconds, which can happen on a heavily loaded
    # machine.
    monkeypatch.setattr(
        server, "OPTIONS", (*server.OPTIONS, ("grpc.server_max_unrequested_time_in_server", 600))
    )
    request = job_service_pb2.GetJobRequest(job_id="01MCC5RM000000000000000001")
    async with serving() as served, served.channel() as channel:
        calls = [call(channel, "JobService/GetJob", request, timeout=None) for _ in range(4_000)]
        failures = await asyncio.gather(*calls, return_exceptions=True)
    assert {error.code() for error in failures if isinstance(error, grpc.aio.AioRpcError)} == {
        grpc.StatusCode.NOT_FOUND
    }


async def test_connection_is_closed_when_client_stops_answering_pings() -> None:
    preface, settings, settings_ack = (
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        b"\0\0\0\4\0\0\0\0\0",
        b"\0\0\0\4\1\0\0\0\0",
    )
    ping_header = b"\0\0\x08\6\0\0\0\0\0"
    # gRPC's default ping timeout of one minute would exceed this deadline.
    async with serving(keepalive_ms=500) as broker, asyncio.timeout(30):
        reader, writer = await asyncio.open_connection(
            "127.0.0.1", broker.address.rpartition(":")[2]
        )
        with closing(writer):
            writer.write(preface + settings)
            await reader.readexactly(1)
            writer.write(settings_ack)

            received_until_closed = await reader.read()

    assert ping_header in received_until_closed
