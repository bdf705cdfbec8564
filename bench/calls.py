"""Measures the CPU time of a durable handler that makes 50 concurrent calls, and of one that makes 500."""

from __future__ import annotations

import argparse
import asyncio
import time
from typing import Final

from anvilmq import Anvil, Job
from bench import harness, report
from bench.broker import Broker

NAME = "calls"
ABOUT = "the broker's CPU time for a gather of 50 and of 500 calls"
_COUNTS: Final = (50, 500)
_CALLS_PER_MEASUREMENT: Final = 1_500
_COLUMNS: Final = [
    report.Column("broker", "broker CPU ms per gather"),
    report.Column("worker", "worker CPU ms per gather"),
    report.Column("ratio", "broker CPU relative to 50 calls", 1),
]


def arguments(parser: argparse.ArgumentParser) -> None:
    """This benchmark has no options of its own."""


def run(options: argparse.Namespace) -> report.Result:
    cases = {count: report.Case(f"{count} calls", []) for count in _COUNTS}
    for _ in range(options.runs):
        with harness.temporary_directory(options.directory) as directory, Broker(directory) as broker:
            costs = asyncio.run(_measure(broker))
        for count, (broker_ms, worker_ms) in costs.items():
            cases[count].runs.append({"broker": broker_ms, "worker": worker_ms, "ratio": broker_ms / costs[50][0]})
    return report.Result(NAME, "Concurrent calls", _COLUMNS, list(cases.values()), [])


async def _measure(broker: Broker) -> dict[int, tuple[float, float]]:
    app = Anvil(broker.url)

    @app.job(queue="calls")
    async def part(_job: Job, index: int) -> int:
        return index

    @app.job(queue="calls")
    async def total(job: Job, count: int) -> int:
        return sum(await asyncio.gather(*(job.call(f"part-{index}", part.spec(index)) for index in range(count))))

    async def cost_ms(count: int, repeats: int) -> tuple[float, float]:
        broker_s, worker_s = sum(broker.cpu_s().values()), time.process_time()
        for _ in range(repeats):
            if await (await total.add(count)).result() != sum(range(count)):
                raise RuntimeError("a call returned the wrong result")
        broker_s, worker_s = sum(broker.cpu_s().values()) - broker_s, time.process_time() - worker_s
        return broker_s * 1_000 / repeats, worker_s * 1_000 / repeats

    async with app, app.worker():
        await cost_ms(50, 2)
        return {count: await cost_ms(count, _CALLS_PER_MEASUREMENT // count) for count in _COUNTS}
