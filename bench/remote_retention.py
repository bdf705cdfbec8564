"""Runs jobs as fast as a broker can on a distant PostgreSQL server, with retention at its limit.

The run fails if the number of stored jobs keeps growing, because retention then cannot keep up.
"""

import argparse
import asyncio
import statistics
import sys
import time

from psycopg.conninfo import conninfo_to_dict, make_conninfo

from anvilmq import Anvil
from bench import harness, report
from bench.broker import Broker
from bench.delaying_proxy import delaying_proxy
from tests.support import postgres

NAME = "remote-retention"
ABOUT = "whether retention keeps up with the top rate on PostgreSQL, with latency"

_COLUMNS = [report.Column("rate", "jobs/s"), report.Column("stored", "completed jobs stored")]
_KEPT = 10_000
_JOBS_PER_ROUND = 2_000
_PRODUCERS = 3
"""Their rounds overlap, so that the worker always has a backlog."""
_SAMPLE_S = 2


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--seconds", type=int, default=600, help="length of the run (default 600)")
    parser.add_argument(
        "--latency-ms", type=float, default=1, help="delay of each round trip (default 1)"
    )


def run(options: argparse.Namespace) -> report.Result:
    with (
        harness.temporary_directory(options.directory) as directory,
        postgres.Server().schema() as url,
        delaying_proxy(int(str(conninfo_to_dict(url)["port"])), options.latency_ms / 1_000) as port,
    ):
        broker = Broker(directory)
        distant_url = make_conninfo(url, port=port)
        broker.settings |= {"ANVILMQ_STORE": "postgres", "ANVILMQ_POSTGRES_URL": distant_url}
        with broker:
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
