"""Measure the broker's memory and its series of metrics while it runs jobs whose names all differ.

The same number of jobs with one name is the control. Each round adds its own names, so a cost for
each name would grow.
"""

import argparse
import asyncio
import time

from anvilmq import Anvil, Job
from bench import harness, report
from bench.broker import Broker
from bench.report import Column

NAME = "job-names"
ABOUT = "the broker's memory and series of metrics with 10,000 distinct job names"

_COLUMNS = [
    Column("name_series", "series by name"),
    Column("series", "all series"),
    Column("engine", "engine RSS, MiB", 1),
    Column("total", "total RSS, MiB", 1),
]
_ROUNDS = 2
_BATCH = 1_000
_TIMEOUT_S = 300


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--names", type=int, default=10_000, help="jobs in each of two rounds (default 10000)"
    )
    parser.add_argument(
        "--queues", type=int, default=20, help="queues that share them (default 20)"
    )


def run(options: argparse.Namespace) -> report.Result:
    cases = []
    for is_distinct in (False, True):
        with (
            harness.temporary_directory(options.directory) as directory,
            Broker(directory) as broker,
        ):
            for number in range(_ROUNDS):
                jobs = range(number * options.names, (number + 1) * options.names)
                names = [f"task-{index}" if is_distinct else "task" for index in jobs]
                asyncio.run(_run_jobs(broker, names, options.queues))
                label = f"{jobs.stop:,} jobs with {'distinct names' if is_distinct else 'one name'}"
                cases.append(report.Case(label, [_sample(broker, jobs.stop)]))
    return report.Result(NAME, f"Job names on {options.queues} queues", _COLUMNS, cases)


async def _run_jobs(broker: Broker, names: list[str], queue_count: int) -> None:
    app = Anvil(broker.url)
    queues = [f"names-{index}" for index in range(queue_count)]
    done = asyncio.Semaphore(0)

    async def handle(_job: Job, _data: None) -> None:
        done.release()

    jobs = [(queues[index % queue_count], name) for index, name in enumerate(names)]
    definitions = {
        (queue, name): app.job(queue=queue, name=name)(handle)
        for queue, name in dict.fromkeys(jobs)
    }
    async with asyncio.timeout(_TIMEOUT_S), app, app.worker(concurrency=100):
        for first in range(0, len(jobs), _BATCH):
            await app.add_bulk(
                [definitions[job].spec(None) for job in jobs[first : first + _BATCH]]
            )
        for _ in jobs:
            await done.acquire()


def _sample(broker: Broker, jobs: int) -> dict[str, float]:
    deadline = time.monotonic() + _TIMEOUT_S
    while (counted := broker.counted("anvilmq_job_name_attempts_total{")) != jobs:
        assert time.monotonic() < deadline, f"the metrics count {counted:,} attempts of {jobs:,}"
        time.sleep(0.5)
    series = [
        line for line in broker.get("/metrics").splitlines() if line and not line.startswith("#")
    ]
    memory = broker.rss_mib()
    return {
        "name_series": sum(line.startswith("anvilmq_job_name_") for line in series),
        "series": len(series),
        "engine": memory["engine"],
        "total": sum(memory.values()),
    }
