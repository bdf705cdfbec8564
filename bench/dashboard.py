"""Measures each dashboard page with a small and a large backlog, and the peak memory of the
dashboard process.

Both brokers hold the same sample data, which has about 1,100 jobs, most of them in one flow. The
backlog is added after it, so failed jobs and flows are the oldest rows. Requests alternate between
the two dashboards.
"""

import argparse
import asyncio
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import httpx

from anvilmq_cli.connections import Connection, open_admin
from bench import harness, report
from bench.broker import Broker
from tests.support.sample_shop import Shop

NAME = "dashboard"
ABOUT = "dashboard pages with 1,000 and with 1,000,000 jobs waiting"

_BATCH = 10_000
_BACKLOG_PAGES = {
    "backlog-queue": "/queue?name=backlog",
    "backlog-jobs": "/jobs?queue=backlog&state=waiting&order=oldest",
    "search (first response)": "/jobs?search=missing",
}


class _Dashboard(NamedTuple):
    pid: int
    http: httpx.Client
    paths: dict[str, str]

    def load_ms(self, page: str) -> float:
        started = time.perf_counter()
        self.http.get(self.paths[page]).raise_for_status()
        return (time.perf_counter() - started) * 1_000

    def peak_mib(self) -> float:
        return (
            int(Path(f"/proc/{self.pid}/status").read_text().partition("VmHWM:")[2].split()[0])
            / 1_024
        )


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--backlogs", type=int, nargs=2, default=[1_000, 1_000_000], help="jobs waiting"
    )
    parser.set_defaults(runs=21, payload=100)


def run(options: argparse.Namespace) -> report.Result:
    few, many = options.backlogs
    with _start(options, many) as large, _start(options, few) as small:
        cases = []
        for page in small.paths:
            samples = [(small.load_ms(page), large.load_ms(page)) for _ in range(options.runs)]
            small_ms, large_ms = (statistics.median(times) for times in zip(*samples, strict=True))
            cases.append(
                report.Case(
                    page, [{"small": small_ms, "large": large_ms, "ratio": large_ms / small_ms}]
                )
            )
        memory = f"Peak memory of the dashboard process: {small.peak_mib():.0f} MiB and {large.peak_mib():.0f} MiB."
    columns = [
        report.Column("small", f"ms at {few:,}", 1),
        report.Column("large", f"ms at {many:,}", 1),
        report.Column("ratio", "ratio", 2),
    ]
    return report.Result(NAME, "Dashboard response time", columns, cases, [memory])


@contextmanager
def _start(options: argparse.Namespace, backlog: int) -> Iterator[_Dashboard]:
    with harness.temporary_directory(options.directory) as directory, Broker(directory) as broker:
        paths = asyncio.run(_fill(broker.url, backlog, b"x" * options.payload))
        command = [
            sys.executable,
            "-m",
            "anvilmq_cli",
            "dashboard",
            "--quiet",
            "--port=0",
            "--url",
            broker.url,
        ]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
            try:
                assert process.stdout is not None
                url = httpx.URL(process.stdout.readline().strip()).join("/")
                with httpx.Client(base_url=url, trust_env=False, timeout=60) as http:
                    yield _Dashboard(process.pid, http, paths)
            finally:
                process.terminate()


async def _fill(url: str, backlog: int, payload: bytes) -> dict[str, str]:
    async with open_admin(Connection(url=url, timeout_s=60)) as admin:
        shop = Shop(admin)
        paths = await shop.populate()
        for added in range(0, backlog, _BATCH):
            print(f"\rAdding {backlog:,} jobs: {added / backlog:.0%}", end="", file=sys.stderr)
            last = await shop.add(
                "backlog", count=min(_BATCH, backlog - added), data=payload, policy=None
            )
        print(f"\rAdding {backlog:,} jobs: 100%", file=sys.stderr)
        return paths | _BACKLOG_PAGES | {"backlog-job": f"/jobs/{last}"}
