"""Runs a mixed workload with retention active, and fails if delivery is not exact or the broker
keeps growing.

Each round adds ordinary jobs, jobs with idempotency keys, retried jobs, grouped jobs and a flow,
using a new connection and a new worker. The first half of the run warms the broker up. The last
quarter is then compared with the third.

With --store postgres, another session holds a snapshot during the second quarter, which blocks
vacuum. The run also fails unless the dead rows are reclaimed afterwards.
"""

import argparse
import asyncio
import itertools
import logging
import statistics
import sys
import time
from collections import Counter, defaultdict
from contextlib import nullcontext
from pathlib import Path

from anvilmq import Anvil, Job, Retry
from bench import harness, long_snapshot, report
from bench.broker import Broker

NAME = "soak"
ABOUT = "a long mixed workload: exact delivery, and flat memory, descriptors and file size"

_COLUMNS = [
    report.Column("rss_mib", "broker RSS MiB", 1),
    report.Column("descriptors", "file descriptors"),
    report.Column("file_mib", "database MiB", 1),
    report.Column("round_ms", "ms per round"),
]
_ALLOWED_GROWTH = {"rss_mib": 8, "descriptors": 4, "file_mib": 1}
_JOBS_PER_ROUND = 200


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--seconds", type=float, default=1200, help="length of the run (default 1200)"
    )
    parser.add_argument(
        "--store", choices=["libsql", "postgres"], default="libsql", help="default: libsql"
    )
    parser.add_argument(
        "--rate", type=float, default=200, help="maximum jobs per second (default 200)"
    )


def run(options: argparse.Namespace) -> report.Result:
    logging.getLogger("anvilmq").setLevel(logging.ERROR)  # The retries are intentional.
    with harness.temporary_directory(options.directory) as directory:
        broker = Broker(directory)
        # Keep the event log small, so that it stops growing during the warm-up.
        broker.settings["ANVILMQ_MAX_EVENTS"] = "5000"
        database = (
            long_snapshot.attach(broker, options.seconds)
            if options.store == "postgres"
            else nullcontext()
        )
        with database as snapshot, broker:
            samples = asyncio.run(_soak(broker, snapshot, options))
            jobs = len(samples) * _JOBS_PER_ROUND
            assert broker.completed(NAME) == jobs
    size = len(samples) // 4
    quarters = [
        report.Case(f"quarter {index + 1}", samples[index * size : (index + 1) * size])
        for index in range(4)
    ]
    columns = _COLUMNS + (long_snapshot.COLUMNS if snapshot else [])
    result = report.Result(NAME, f"Soak: {jobs:,} jobs in {options.seconds:g} s", columns, quarters)
    try:
        _check_growth(quarters)
        if snapshot:
            long_snapshot.check_recovery(quarters, options.seconds)
    except AssertionError:
        print(report.table(result))
        raise
    return result


def _check_growth(quarters: list[report.Case]) -> None:
    for key, allowed in _ALLOWED_GROWTH.items():
        before, after = (statistics.median(quarter.values(key)) for quarter in quarters[2:])
        assert after - before <= allowed, f"{key} grew from {before:.1f} to {after:.1f}"


async def _soak(
    broker: Broker, snapshot: long_snapshot.LongSnapshot | None, options: argparse.Namespace
) -> list[dict[str, float]]:
    samples = []
    started = time.monotonic()
    for number in itertools.count():
        if (elapsed := time.monotonic() - started) >= options.seconds:
            break
        if number % 60 == 0:
            print(f"soak: {elapsed:.0f} of {options.seconds:g} s", file=sys.stderr)
        await _round(broker.url, number, "x" * options.payload)
        round_s = time.monotonic() - started - elapsed
        await asyncio.sleep(_JOBS_PER_ROUND / options.rate - round_s)
        samples.append(
            {
                "rss_mib": sum(broker.rss_mib().values()),
                "descriptors": _descriptors(broker),
                "file_mib": broker.counted('anvilmq_store_bytes{part="db"}') / 2**20,
                "round_ms": round_s * 1000,
                **(snapshot.sample(elapsed / options.seconds) if snapshot else {}),
            }
        )
    return samples


def _descriptors(broker: Broker) -> int:
    return sum(len(list(Path(f"/proc/{pid}/fd").iterdir())) for pid in broker.pids())


async def _round(url: str, number: int, padding: str) -> None:
    app = Anvil(url)
    handled: Counter[tuple[int, int]] = Counter()
    groups: dict[str, list[int]] = defaultdict(list)
    done = asyncio.Event()

    @app.job(queue=NAME, retain_completed="2s", receipt_ttl="2s")
    async def step(job: Job, args: tuple[int, int, str]) -> None:
        round_number, index, _ = args
        if index % 25 == 0 and job.attempt == 1:
            raise Retry(after="10ms")
        handled[round_number, index] += 1
        if job.group_id:
            groups[job.group_id].append(index)
        if len(handled) == _JOBS_PER_ROUND:
            done.set()

    payloads = [(number, index, padding) for index in range(_JOBS_PER_ROUND)]
    children = {str(payload[1]): step.spec(payload) for payload in payloads[1:20]}
    specs = [
        *(
            step.spec(payload, group_id=f"{number}-{payload[1] % 20}")
            for payload in payloads[20:80]
        ),
        *(
            step.spec(payload, idempotency_key=f"{number}-{payload[1]}")
            for payload in payloads[80:100]
        ),
        *(step.spec(payload) for payload in payloads[100:]),
    ]
    async with asyncio.timeout(120), app, app.worker(concurrency=100):
        await app.add_flow(step.spec(payloads[0], children=children))
        await app.add_bulk(specs)
        await done.wait()
    assert handled == Counter(payload[:2] for payload in payloads), (
        "a job was lost or delivered twice"
    )
    assert all(indexes == sorted(indexes) for indexes in groups.values()), (
        "a group ran out of order"
    )
