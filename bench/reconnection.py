"""Restarts a broker that has many Python workers, and measures how quickly they return.

The workers run in one process, each on its own connection, and hold no jobs. Afterwards, the broker
must deliver one job per worker.
"""

import argparse
import asyncio
import logging
import statistics
import time
from contextlib import AsyncExitStack
from typing import Final
from unittest import mock

from anvilmq import Anvil
from anvilmq._transport import channel
from anvilmq.worker import Worker
from bench import harness, report
from bench.broker import Broker

NAME = "reconnection"
ABOUT = "200 workers across a restart of their broker: time to return, and CPU time"

_COLUMNS: Final = [
    report.Column("median_s", "median seconds to return", 2),
    report.Column("last_s", "seconds until all return", 2),
    report.Column("broker_s", "broker CPU seconds", 2),
    report.Column("waiting_ms", "CPU ms per second of outage, per worker", 2),
]
_QUEUE: Final = "reconnecting"
_OWN_CONNECTION: Final = (*channel._OPTIONS, ("grpc.use_local_subchannel_pool", 1))
_POLL_S: Final = 0.02
_TIMEOUT_S: Final = 120.0


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--workers", type=int, default=200)
    parser.add_argument(
        "--seconds", type=float, default=45, help="length of the outage (default 45)"
    )
    parser.set_defaults(runs=1)


def run(options: argparse.Namespace) -> report.Result:
    logging.getLogger("anvilmq").setLevel(logging.ERROR)  # Each worker warns of the outage.
    runs = []
    for _ in range(options.runs):
        with (
            mock.patch.object(channel, "_OPTIONS", _OWN_CONNECTION),
            harness.temporary_directory(options.directory) as directory,
            Broker(directory) as broker,
        ):
            runs.append(asyncio.run(_measure(options, broker)))
    case = report.Case(f"{options.workers} workers", runs)
    return report.Result(NAME, "Workers after an outage", _COLUMNS, [case])


async def _measure(options: argparse.Namespace, broker: Broker) -> dict[str, float]:
    async with AsyncExitStack() as stack:
        workers = [await _start_worker(stack, broker.url) for _ in range(options.workers)]
        await _return_times_s(workers)
        await asyncio.to_thread(broker.stop)
        cpu_before_s = time.process_time()
        await asyncio.sleep(options.seconds)
        waiting_s = time.process_time() - cpu_before_s

        await asyncio.to_thread(broker.start)
        times_s = await _return_times_s(workers)
        broker_s = sum(broker.cpu_s().values())

        app = await stack.enter_async_context(Anvil(broker.url))
        handles = await asyncio.gather(*(app.ref(_QUEUE, "noop").add(None) for _ in workers))
        async with asyncio.timeout(_TIMEOUT_S):
            await asyncio.gather(*(handle.result() for handle in handles))
    return {
        "median_s": statistics.median(times_s),
        "last_s": max(times_s),
        "broker_s": broker_s,
        "waiting_ms": 1_000 * waiting_s / options.seconds / options.workers,
    }


async def _start_worker(stack: AsyncExitStack, url: str) -> Worker:
    app = await stack.enter_async_context(Anvil(url))

    @app.job(queue=_QUEUE, name="noop")
    async def noop(_: None) -> None:
        pass

    return await stack.enter_async_context(app.worker(concurrency=1))


async def _return_times_s(workers: list[Worker]) -> list[float]:
    """Wait until every worker is connected, and return how long each one took."""
    began = time.monotonic()
    times_s: dict[Worker, float] = {}
    async with asyncio.timeout(_TIMEOUT_S):
        while len(times_s) < len(workers):
            for worker in workers:
                if worker.ready:
                    times_s.setdefault(worker, time.monotonic() - began)
            await asyncio.sleep(_POLL_S)
    return list(times_s.values())
