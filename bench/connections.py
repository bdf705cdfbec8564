"""Connects many idle workers to a default broker, each on its own connection, and measures the
broker's memory.

The workers speak the Work protocol directly, because one SDK client per worker would not fit in a
single process. Afterwards, every worker must receive and complete one job.
"""

import argparse
import asyncio
import resource
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import grpc

from anvilmq import Anvil
from anvilmq_proto.v1 import worker_service_pb2 as pb
from bench import harness, report
from bench.broker import Broker
from tests.support.certificates import self_signed

NAME = "connections"
ABOUT = "5,000 idle workers on one gateway: memory and CPU"

_COLUMNS = [
    report.Column("gateway_mib", "gateway RSS MiB", 0),
    report.Column("engine_mib", "engine RSS MiB", 0),
    report.Column("core", "idle broker, % of a core", 1),
    report.Column("served_s", "seconds to run one job each", 1),
]
_QUEUE = "idle"
_PING_EVERY_S = 10.0
_OWN_CONNECTION = [("grpc.use_local_subchannel_pool", 1)]
_CONNECTING = 50
"""Number of workers that connect at the same time."""


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--workers", type=int, default=5_000)
    parser.add_argument(
        "--seconds", type=float, default=30, help="how long the workers stay idle (default 30)"
    )
    parser.add_argument("--tls", action="store_true", help="connect with TLS")
    parser.set_defaults(runs=1)


def run(options: argparse.Namespace) -> report.Result:
    runs = []
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    for _ in range(options.runs):
        with harness.temporary_directory(options.directory) as directory:
            broker, pem = Broker(directory), directory / "tls.pem" if options.tls else None
            credentials = None
            if pem:
                pem.write_bytes(contents := b"".join(self_signed("broker", "localhost")))
                credentials = grpc.ssl_channel_credentials(contents)
                broker.settings |= {
                    "ANVILMQ_TLS_CERT_FILE": str(pem),
                    "ANVILMQ_TLS_KEY_FILE": str(pem),
                }
            with broker:
                runs.append(asyncio.run(_measure(options, broker, pem, credentials)))
    return report.Result(
        NAME, "Idle workers", _COLUMNS, [report.Case(f"{options.workers} workers", runs)]
    )


async def _measure(
    options: argparse.Namespace,
    broker: Broker,
    pem: Path | None,
    credentials: grpc.ChannelCredentials | None,
) -> dict[str, float]:
    address = broker.url.replace("127.0.0.1", "localhost") if pem else broker.url
    connecting = asyncio.Semaphore(_CONNECTING)
    opened = asyncio.Barrier(options.workers + 1)
    async with AsyncExitStack() as stack, asyncio.TaskGroup() as workers:
        for number in range(options.workers):
            channel = (
                grpc.aio.secure_channel(address, credentials, _OWN_CONNECTION)
                if credentials
                else grpc.aio.insecure_channel(address, _OWN_CONNECTION)
            )
            workers.create_task(
                _work(
                    await stack.enter_async_context(channel), f"worker-{number}", connecting, opened
                )
            )
        await opened.wait()
        cpu_s = sum(broker.cpu_s().values())
        await asyncio.sleep(options.seconds)
        rss = broker.rss_mib()
        core = (sum(broker.cpu_s().values()) - cpu_s) / options.seconds * 100
        began = time.monotonic()
        async with Anvil(f"anvilmqs://{address}", ca_file=pem) if pem else Anvil(address) as app:
            await asyncio.gather(
                *(app.ref(_QUEUE, "noop").add(None) for _ in range(options.workers))
            )
    assert broker.completed(_QUEUE) == options.workers
    return {
        "gateway_mib": rss["gateway"],
        "engine_mib": rss["engine"],
        "core": core,
        "served_s": time.monotonic() - began,
    }


async def _work(
    channel: grpc.aio.Channel, name: str, connecting: asyncio.Semaphore, opened: asyncio.Barrier
) -> None:
    """Stay connected until one job has arrived and its completion is acknowledged."""
    outgoing = asyncio.Queue[pb.WorkRequest]()

    async def requests() -> AsyncIterator[pb.WorkRequest]:
        pool = pb.Pool(id=1, queues=[_QUEUE], concurrency=1)
        yield pb.WorkRequest(
            open=pb.WorkRequest.Open(worker=pb.WorkerIdentity(worker_id=name), pools=[pool])
        )
        yield pb.WorkRequest(credits=[pb.Credit(pool=1, jobs=1)])
        while True:
            try:
                yield await asyncio.wait_for(outgoing.get(), _PING_EVERY_S)
            except TimeoutError:
                yield pb.WorkRequest(ping=pb.WorkRequest.Ping(at_ms=1))

    work = channel.stream_stream(
        "/anvilmq.v1.WorkerService/Work",
        pb.WorkRequest.SerializeToString,
        pb.WorkResponse.FromString,
    )
    async with connecting:
        call: Any = work(requests())
        await call.read()
    await opened.wait()
    while not (response := await call.read()).settled:
        for job in response.deliveries:
            done = pb.Settlement(
                job_id=job.job_id, lease_token=job.lease_token, outcome=pb.SETTLE_OUTCOME_COMPLETE
            )
            outgoing.put_nowait(pb.WorkRequest(settle=pb.SettleJobsRequest(settlements=[done])))
    call.cancel()
