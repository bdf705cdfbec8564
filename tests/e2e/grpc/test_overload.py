"""The server decides when to read each request."""

import asyncio

import grpc
import pytest

from anvilmq_broker.gateway.auth.tokens import Tokens
from anvilmq_proto.v1 import job_service_pb2 as pb
from tests.e2e.grpc.serving import TIMEOUT_S, call, reason_of, serving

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
        calls = [call(channel, "JobService/GetJob", pb.GetJobRequest(job_id=name)) for name in [job_id, "none"] * 20]
        results = await asyncio.gather(*calls, return_exceptions=True)
        assert {result.job.job_id for result in results[::2]} == {job_id}
        assert {reason_of(error) for error in results[1::2]} == {"JOB_NOT_FOUND"}
