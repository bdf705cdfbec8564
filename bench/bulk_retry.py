"""Measures `anvilmq job retry --queue`, while another client adds a job to a different queue every
100 ms.

The broker's CPU time includes serving that client. The CLI's CPU time excludes its startup.
"""

import argparse
import asyncio
import json
import resource
import sys
import time
from pathlib import Path

from anvilmq.admin import Admin
from anvilmq_cli.connections import Connection, open_admin
from anvilmq_proto.v1.job_service_pb2 import AddJobBulkRequest, AddJobRequest
from anvilmq_proto.v1.worker_service_pb2 import ClaimJobsRequest, SettleJobsRequest, Settlement
from bench import harness, report
from bench.broker import Broker, add_baseline_argument
from bench.messages import QUEUE

NAME = "bulk-retry"
ABOUT = "retry 100,000 failed jobs by filter while another client is served"

_COLUMNS = [
    report.Column("broker_us", "broker CPU µs/job"),
    report.Column("cli_us", "CLI CPU µs/job"),
    report.Column("seconds", "seconds", 1),
    report.Column("progress", "progress lines"),
    report.Column("p50_ms", "other client p50 ms"),
    report.Column("max_ms", "max ms"),
]


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--jobs", type=int, default=100_000, help="jobs to retry (default 100,000)")
    add_baseline_argument(parser)
    parser.add_argument(
        "--baseline-jobs", type=int, default=4_000, help="jobs for the baseline (default 4,000)"
    )
    parser.set_defaults(runs=1)


def run(options: argparse.Namespace) -> report.Result:
    versions = [("current", sys.executable, options.jobs)]
    if options.baseline:
        versions.append(("baseline", options.baseline, options.baseline_jobs))
    cases = [report.Case(f"{label}, {jobs:,} jobs", []) for label, _, jobs in versions]
    for _ in range(options.runs):
        for case, (_, python, jobs) in zip(cases, versions, strict=True):
            with harness.temporary_directory(options.directory) as directory:
                broker = Broker(directory)
                broker.python = python
                with broker:
                    case.runs.append(asyncio.run(_measure(broker, jobs, options.payload)))
    return report.Result(NAME, "Retrying jobs by filter", _COLUMNS, cases)


async def _measure(broker: Broker, jobs: int, payload: int) -> dict[str, float]:
    async with open_admin(Connection(broker.url, timeout_s=60)) as admin:
        startup_s, _, _ = await _retry(broker)
        await _add_failed_jobs(admin, jobs, payload)
        broker_s, started = sum(broker.cpu_s().values()), time.monotonic()
        retrying = asyncio.create_task(_retry(broker))
        latencies_ms = []
        while not retrying.done():
            sent = time.monotonic()
            await admin.add_job(AddJobRequest(job={"queue": "other", "name": "probe"}))
            latencies_ms.append((time.monotonic() - sent) * 1_000)
            await asyncio.wait([retrying], timeout=0.1)
    cli_s, output, progress = retrying.result()
    figures = {
        "broker_us": (sum(broker.cpu_s().values()) - broker_s) * 1e6 / jobs,
        "cli_us": (cli_s - startup_s) * 1e6 / jobs,
        "seconds": time.monotonic() - started,
        "progress": progress.count(b"retry: "),
        "p50_ms": report.percentile(latencies_ms, 0.5),
        "max_ms": max(latencies_ms),
    }
    assert json.loads(output) == {"retried": jobs, "left": 0}
    assert broker.counted(f'anvilmq_jobs{{queue="{QUEUE}",state="waiting"}}') == jobs
    return figures


async def _add_failed_jobs(admin: Admin, jobs: int, payload: int) -> None:
    spec = {"queue": QUEUE, "name": "bench", "data": b"1" * payload}
    claim = ClaimJobsRequest(worker={"worker_id": "bench"}, queues=[QUEUE], max_jobs=250)
    for first in range(0, jobs, 1_000):
        await admin.add_job_bulk(AddJobBulkRequest(jobs=[spec] * min(1_000, jobs - first)))
        while deliveries := (await admin.claim_jobs(claim)).deliveries:
            failures = [
                Settlement(
                    job_id=job.job_id,
                    lease_token=job.lease_token,
                    outcome="SETTLE_OUTCOME_FAIL",
                    non_retryable=True,
                )
                for job in deliveries
            ]
            await admin.settle_jobs(SettleJobsRequest(settlements=failures))


async def _retry(broker: Broker) -> tuple[float, bytes, bytes]:
    """Run the CLI that is installed with the broker. Return its CPU seconds, stdout and stderr."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    process = await asyncio.create_subprocess_exec(
        Path(broker.python).with_name("anvilmq"),
        *f"job retry --url {broker.url} --queue {QUEUE} --yes -o json".split(),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    output, progress = await process.communicate()
    assert process.returncode == 0, progress.decode()
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime, output, progress
