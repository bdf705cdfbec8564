"""Measures the CPU use and commits of a broker with connected workers and schedulers, but no job
that is due.
"""

import argparse
import asyncio
import time
from contextlib import AsyncExitStack
from pathlib import Path

from anvilmq import Anvil, Job
from bench import harness, report, schedules
from bench.broker import Broker

NAME = "p9"
ABOUT = "100 workers and 10,000 schedulers with nothing to do: CPU and commits"

_COLUMNS = [
    report.Column("core", "broker, % of a core", 2),
    report.Column("engine", "engine, %", 2),
    report.Column("gateway", "gateway, %", 2),
    report.Column("commits", "commits per minute", 1),
    report.Column("busy", "busy worker slots"),
    report.Column("rss_mib", "engine RSS MiB", 0),
]
_COMMITS = "anvilmq_store_commit_seconds_count"
_QUIET_S = 5.0
"""Time for startup work to finish before the measurement begins."""


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--definitions", type=int, default=10_000)
    parser.add_argument("--workers", type=int, default=100)
    parser.add_argument(
        "--sleeping", type=int, default=0, help="jobs that sleep in a durable handler (default 0)"
    )
    parser.add_argument("--seconds", type=float, default=60, help="length of a run (default 60)")
    parser.set_defaults(runs=1, payload=300)


def run(options: argparse.Namespace) -> report.Result:
    name = f"{options.workers} workers, {options.definitions} schedulers, {options.sleeping} sleeping jobs"
    cases = [
        report.Case(name, [_run_once(options, options.directory) for _ in range(options.runs)])
    ]
    return report.Result(NAME, "Idle", _COLUMNS, cases)


def _run_once(options: argparse.Namespace, parent: Path | None) -> dict[str, float]:
    with harness.temporary_directory(parent) as directory, Broker(directory) as broker:
        asyncio.run(
            schedules.define(broker.url, options.definitions, "0 0 29 2 *", options.payload)
        )
        asyncio.run(_put_to_sleep(broker, options.sleeping))
        return asyncio.run(_watch(options, broker))


async def _put_to_sleep(broker: Broker, jobs: int) -> None:
    app = Anvil(broker.url)

    @app.job(queue="idle-0")
    async def sleeper(job: Job, _: None) -> None:
        await job.sleep("nap", "7d")

    async with app, app.worker(concurrency=200):
        for first in range(0, jobs, 1_000):
            await app.add_bulk([sleeper.spec(None)] * min(1_000, jobs - first))
        while broker.counted('anvilmq_attempts_total{outcome="suspended",queue="idle-0"') < jobs:  # noqa: ASYNC110
            await asyncio.sleep(0.5)


async def _watch(options: argparse.Namespace, broker: Broker) -> dict[str, float]:
    app = Anvil(broker.url)
    queues = [f"idle-{n}" for n in range(10)]
    for queue in queues:
        app.job(queue=queue)(_idle)
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(app)
        for n in range(options.workers):
            await stack.enter_async_context(app.worker(queues=[queues[n % 10]], concurrency=4))
        await asyncio.sleep(_QUIET_S)
        cpu, commits, began = broker.cpu_s(), broker.counted(_COMMITS), time.monotonic()
        await asyncio.sleep(options.seconds)
        passed = time.monotonic() - began
        spent = {part: (now - cpu[part]) / passed * 100 for part, now in broker.cpu_s().items()}
        return {
            "core": sum(spent.values()),
            "engine": spent["engine"],
            "gateway": spent["gateway"],
            "commits": (broker.counted(_COMMITS) - commits) / passed * 60,
            "busy": broker.counted('anvilmq_worker_slots{queue="idle-0",state="busy"'),
            "rss_mib": broker.rss_mib()["engine"],
        }


async def _idle(job: Job, args: None) -> None:
    """Serve a queue that never receives jobs."""
