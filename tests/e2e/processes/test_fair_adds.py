"""Fairness between producers when one of them floods a gateway."""

import asyncio
from collections import Counter
from pathlib import Path
from typing import Any

import grpc
import pytest

from anvilmq_proto.v1 import job_service_pb2, types_pb2
from tests.support.broker_process import BrokerProcess

IN_FLIGHT = 100
FLOOD_BYTES = 100_000
OTHERS = 50
OTHER_BYTES = 200_000


@pytest.mark.thorough
async def test_flooding_producer_does_not_cause_rejections_for_others(tmp_path: Path) -> None:
    with BrokerProcess(tmp_path) as broker:
        async with _channel(broker) as flooding, _channel(broker) as modest:
            outcomes: Counter[str] = Counter()
            overloaded = asyncio.Event()
            flood = [
                asyncio.create_task(_flood(flooding, outcomes, overloaded))
                for _ in range(IN_FLIGHT)
            ]
            await overloaded.wait()
            rejected = 0
            for _ in range(OTHERS):
                rejected += await _add(modest, OTHER_BYTES) != ""
            for task in flood:
                task.cancel()
            await asyncio.gather(*flood, return_exceptions=True)
        assert set(outcomes) <= {"added", "RESOURCE_EXHAUSTED"}
        print(f"flood outcomes: {dict(outcomes)}; other adds rejected: {rejected} of {OTHERS}")
        assert rejected == 0


def _channel(broker: BrokerProcess) -> grpc.aio.Channel:
    # Use a separate connection. By default, all channels in a process share one.
    return grpc.aio.insecure_channel(broker.url, options=[("grpc.use_local_subchannel_pool", 1)])


async def _flood(
    channel: grpc.aio.Channel, outcomes: Counter[str], overloaded: asyncio.Event
) -> None:
    while True:
        rejected = await _add(channel, FLOOD_BYTES)
        outcomes[rejected or "added"] += 1
        if rejected:
            overloaded.set()


async def _add(channel: grpc.aio.Channel, size: int) -> str:
    """Add a job. Return the gRPC error code's name, or an empty string on success."""
    add: Any = channel.unary_unary(
        "/anvilmq.v1.JobService/AddJob",
        request_serializer=job_service_pb2.AddJobRequest.SerializeToString,
    )
    job = types_pb2.JobSpec(queue="q", name="n", data=b"x" * size)
    try:
        await add(job_service_pb2.AddJobRequest(job=job))
    except grpc.aio.AioRpcError as error:
        return error.code().name
    return ""
