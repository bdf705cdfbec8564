"""The server decides when to read each request, and limits what clients can hold."""

import asyncio
import socket

import grpc
import pytest

from anvilmq_broker.gateway import context
from anvilmq_broker.gateway.auth.tokens import Tokens
from anvilmq_broker.gateway.limits import KIB, MIB
from anvilmq_broker.gateway.overload import usage as usages
from anvilmq_broker.gateway.overload import watchdog
from anvilmq_proto.v1 import job_service_pb2 as pb
from anvilmq_proto.v1.event_service_pb2 import WatchEventsRequest
from anvilmq_proto.v1.worker_service_pb2 import ClaimJobsRequest, SettleJobsRequest
from tests.e2e.grpc.serving import TIMEOUT_S, call, reason_of, serving, stream
from tests.support.waiting import until

ADD_JOB = "/anvilmq.v1.JobService/AddJob"
REQUEST = pb.AddJobRequest(job={"queue": "q", "name": "n"})


async def test_caller_is_authenticated_before_its_request_is_read():
    async with serving(authenticator=Tokens({})) as server, server.channel() as channel:
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await channel.stream_unary(ADD_JOB)(timeout=TIMEOUT_S)
        assert reason_of(caught.value) == "TOKEN_MISSING"


async def test_slow_senders_neither_block_others_nor_fail():
    async with serving() as server, server.channel() as channel:
        slow_calls = [channel.stream_unary(ADD_JOB)(timeout=TIMEOUT_S) for _ in range(3)]
        for slow in slow_calls:
            await slow.wait_for_connection()
        assert (await call(channel, "JobService/AddJob", REQUEST)).job_id
        for slow in slow_calls:
            await slow.write(REQUEST.SerializeToString())
            assert pb.AddJobResponse.FromString(await slow).job_id


async def test_queries_share_the_response_slots():
    async with serving() as server, server.channel() as channel:
        job_id = (await call(channel, "JobService/AddJob", REQUEST)).job_id
        calls = [
            call(channel, "JobService/GetJob", pb.GetJobRequest(job_id=name))
            for name in [job_id, "none"] * 20
        ]
        results = await asyncio.gather(*calls, return_exceptions=True)
        assert {result.job.job_id for result in results[::2]} == {job_id}
        assert {reason_of(error) for error in results[1::2]} == {"JOB_NOT_FOUND"}


@pytest.fixture
def usage(monkeypatch):
    usage = usages.Usage()
    monkeypatch.setattr(context, "Usage", lambda: usage)
    return usage


def _port(server):
    return int(server.address.rpartition(":")[2])


async def test_connections_above_the_limit_wait_for_one_to_close(usage):
    usage.max_connections = 1
    async with serving() as server, server.channel() as second:
        # A TCP health check must not use up a connection permanently.
        socket.create_connection(("127.0.0.1", _port(server))).close()
        async with server.channel() as first:
            await call(first, "JobService/AddJob", REQUEST, wait_for_ready=True)
            with pytest.raises(grpc.aio.AioRpcError, match="UNAVAILABLE"):
                await call(second, "JobService/AddJob", REQUEST)
        assert (await call(second, "JobService/AddJob", REQUEST, wait_for_ready=True)).job_id


async def test_long_polls_are_limited_and_leave_capacity_for_other_calls(usage):
    usage.max_calls = 32
    async with serving() as server, server.channel() as channel:
        job_id = (await call(channel, "JobService/AddJob", REQUEST)).job_id
        wait = pb.WaitJobRequest(job_id=job_id, wait_ms=60_000)
        polls = [asyncio.create_task(call(channel, "JobService/WaitJob", wait)) for _ in range(40)]
        await until(lambda: sum(poll.done() for poll in polls) >= 15)
        assert {reason_of(poll.exception()) for poll in polls if poll.done()} == {"OVERLOADED"}
        waiting = [poll for poll in polls if not poll.done()]
        await call(channel, "JobService/CancelJob", pb.CancelJobRequest(job_id=job_id))
        assert {response.finished for response in await asyncio.gather(*waiting)} == {True}


@pytest.mark.parametrize(
    "rpc", ["JobService/WaitJob", "WorkerService/ClaimJobs", "EventService/WatchEvents"]
)
async def test_unread_responses_are_limited_and_their_client_is_disconnected(
    usage, monkeypatch, rpc
):
    usage.max_unread_bytes = 100 * KIB
    monkeypatch.setattr(usages, "STALLED_S", 0)
    data = b'"%s"' % (b"x" * 200 * KIB)
    add = pb.AddJobRequest(job={"queue": "q", "name": "n", "data": data})
    claim = ClaimJobsRequest(worker={"worker_id": "w"}, queues=["q"], max_jobs=1)
    async with (
        serving() as server,
        server.channel() as channel,
        grpc.aio.insecure_channel(server.address, [("grpc.http2.bdp_probe", 0)]) as slow,
    ):
        watchdog.Watchdog(usage, _port(server))
        job_ids = [(await call(channel, "JobService/AddJob", add)).job_id for _ in range(3)]
        (job,) = (await call(channel, "WorkerService/ClaimJobs", claim)).deliveries
        await until(lambda: not usage.unread)
        unread = stream(slow, rpc)
        if rpc.endswith("WatchEvents"):
            await unread.write(WatchEventsRequest(include_payload=True))
            await unread.read()
            done = {
                "job_id": job.job_id,
                "lease_token": job.lease_token,
                "outcome": 1,
                "result": data,
            }
            await call(channel, "WorkerService/SettleJobs", SettleJobsRequest(settlements=[done]))
        else:
            await unread.write(
                claim if rpc.endswith("ClaimJobs") else pb.WaitJobRequest(job_id=job_ids[0])
            )
        await until(lambda: usage.unread)
        with pytest.raises(grpc.aio.AioRpcError, match="low on memory"):
            await call(channel, "WorkerService/ClaimJobs", claim)
        await until(lambda: not usage.unread)
        (retried,) = (await call(channel, "WorkerService/ClaimJobs", claim)).deliveries
        assert (retried.job_id, retried.attempt) == (
            job_ids[2 if rpc.endswith("ClaimJobs") else 1],
            1,
        )


async def test_watchdog_closes_only_connections_with_unparsed_data(usage, monkeypatch):
    monkeypatch.setattr(watchdog, "KEPT_BYTES", 64 * KIB)
    job = {
        "queue": "q",
        "name": "n",
        "data": bytes(MIB),
        "content_type": "application/octet-stream",
    }
    async with serving() as server, server.channel() as busy, server.channel() as flooding:
        adds = stream(busy, "JobService/AddJobStream")
        await adds.write(pb.AddJobStreamRequest(jobs=[job]))
        await adds.read()
        # The server reads only the first message of this call, so the second stays in its buffers.
        flood = flooding.stream_stream("/anvilmq.v1.EventService/WatchEvents")(timeout=TIMEOUT_S)
        await flood.write(b"")
        await flood.read()
        await flood.write(bytes(200 * KIB))
        await call(flooding, "JobService/AddJob", REQUEST)
        watchdog.Watchdog(usage, _port(server)).check(usage.memory_bytes)
        assert await flood.code() == grpc.StatusCode.UNAVAILABLE
        await adds.write(pb.AddJobStreamRequest(jobs=[job]))
        assert not (await adds.read()).HasField("refused")
