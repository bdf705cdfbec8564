"""Runs jobs as fast as a broker can on a distant PostgreSQL server, with retention at its limit.

The run fails if the number of stored jobs keeps growing, because retention then cannot keep up.
"""

import argparse
import asyncio
import statistics
import sys
import time

from anvilmq import Anvil
from anvilmq_broker.engine.timers.pruner import FIRST_CHECK_MS
from bench import harness, report
from bench.broker import Broker
from bench.delaying_proxy import add_latency_argument, delaying_proxy
from bench.peers import on_postgres

NAME = "remote-retention"
ABOUT = "whether retention keeps up with the top rate on PostgreSQL, with latency"

_COLUMNS = [report.Column("rate", "jobs/s"), report.Column("stored", "completed jobs stored")]
_KEPT = 10_000
_JOBS_PER_ROUND = 2_000
_PRODUCERS = 3
"""Their rounds overlap, so that the worker always has a backlog."""
_SAMPLE_S = 2
_CATCH_UP_S = 10
"""The time for retention to delete the jobs that completed before its first pass."""


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--seconds", type=int, default=600, help="length of the run (default 600)")
    add_latency_argument(parser)


def run(options: argparse.Namespace) -> report.Result:
    with (
        harness.temporary_directory(options.directory) as directory,
        delaying_proxy(on_postgres.database_server().port, options.latency_ms / 1_000) as proxy,
        on_postgres.broker_on_postgres(directory, proxy) as broker,
    ):
        samples = asyncio.run(_measure(broker, options))
    size = len(samples) // 4
    quarters = [
        report.Case(f"quarter {index + 1}", samples[index * size : (index + 1) * size])
        for index in range(4)
    ]
    result = report.Result(NAME, f"Retention of {_KEPT:,} jobs at the top rate", _COLUMNS, quarters)
    # A pass that has caught up waits briefly for more jobs, so the count exceeds the limit.
    last = quarters[-1]
    excess = statistics.median(last.values("stored")) - _KEPT
    if excess > max(last.values("rate")):
        print(report.table(result))
        raise AssertionError(f"retention is {excess:,.0f} jobs behind")
    return result


async def _measure(broker: Broker, options: argparse.Namespace) -> list[dict[str, float]]:
    app = Anvil(broker.url)
    payload = "x" * options.payload
    handled = 0

    @app.job(queue=NAME)
    async def ship(_order: str) -> None:
        nonlocal handled
        handled += 1

    async def produce() -> None:
        while True:
            handles = await app.add_bulk([ship.spec(payload)] * _JOBS_PER_ROUND, timeout="2m")
            await list(handles)[-1].result(timeout="2m")

    samples: list[dict[str, float]] = []
    queue = app.queue(NAME)
    await queue.update(max_completed=_KEPT)
    async with app, app.worker(concurrency=256), asyncio.TaskGroup() as tasks:
        producers = [tasks.create_task(produce()) for _ in range(_PRODUCERS)]
        # A broker that has just started deletes nothing, which makes it much faster.
        await asyncio.sleep(FIRST_CHECK_MS / 1_000 + _CATCH_UP_S)
        started = time.monotonic()
        while (elapsed := time.monotonic() - started) < options.seconds:
            if len(samples) % 30 == 0:
                print(f"{NAME}: {elapsed:.0f} of {options.seconds} s", file=sys.stderr)
            began = time.monotonic()
            handled = 0
            await asyncio.sleep(_SAMPLE_S)
            rate = handled / (time.monotonic() - began)
            info = await queue.info()
            samples.append({"rate": rate, "stored": info.counts.get("completed", 0)})
        for producer in producers:
            producer.cancel()
    return samples
