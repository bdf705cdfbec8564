"""Backpressure on a worker that grants credit but never reads its jobs."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import grpc
import pytest

from anvilmq_proto.v1 import job_service_pb2, types_pb2
from anvilmq_proto.v1 import worker_service_pb2 as pb
from tests.e2e.processes.load import wait_for_worker
from tests.support.broker_process import BrokerProcess

JOBS = 300
JOB_BYTES = 1_000_000
MAX_GROWTH_MIB = 128
"""The gateway buffers 16 MiB for the worker, and as much again can be in flight. The rest allows
for overhead.
"""


@pytest.mark.thorough
async def test_worker_that_never_reads_uses_bounded_memory_and_does_not_block_others(
    tmp_path: Path,
) -> None:
    with BrokerProcess(tmp_path, settings={"ANVILMQ_STORE": "memory"}) as broker:
        gateway = next(pid for pid, part in broker.children().items() if part == "gateway")
        async with grpc.aio.insecure_channel(broker.url) as channel:
            add: Any = channel.unary_unary(
                "/anvilmq.v1.JobService/AddJobBulk",
                request_serializer=job_service_pb2.AddJobBulkRequest.SerializeToString,
            )
            job = types_pb2.JobSpec(queue="large", name="hold", data=b"x" * JOB_BYTES)
            await add(job_service_pb2.AddJobBulkRequest(jobs=[job]))
            before = _resident_mib(gateway)
            silent = _work(channel, "silent")
            await wait_for_worker(broker.url, "large", lambda worker: worker.running > 0)
            for _ in range(JOBS // 3):
                await add(job_service_pb2.AddJobBulkRequest(jobs=[job] * 3))
            grown = _resident_mib(gateway) - before
            print(f"{JOBS} jobs of {JOB_BYTES} bytes, none read: the gateway grew by {grown} MiB")
            assert grown < MAX_GROWTH_MIB
            reader = _work(channel, "reader")
            got = 0
            while got < JOBS // 2:
                frame = await asyncio.wait_for(reader.read(), 20)
                got += len(pb.WorkResponse.FromString(frame).deliveries)
            silent.cancel()
            reader.cancel()


def _work(channel: grpc.aio.Channel, worker_id: str) -> Any:
    """Open a session with enough credit for all the jobs."""

    async def frames() -> AsyncIterator[bytes]:
        identity, pools = (
            pb.WorkerIdentity(worker_id=worker_id),
            [pb.Pool(id=1, queues=["large"], concurrency=1_000)],
        )
        yield pb.WorkRequest(
            open=pb.WorkRequest.Open(worker=identity, pools=pools)
        ).SerializeToString()
        yield pb.WorkRequest(credits=[pb.Credit(pool=1, jobs=1_000)]).SerializeToString()
        await asyncio.Event().wait()

    work: Any = channel.stream_stream("/anvilmq.v1.WorkerService/Work")
    return work(frames())


def _resident_mib(pid: int) -> int:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return int(next(line for line in lines if line.startswith("VmRSS:")).split()[1]) // 1_024
