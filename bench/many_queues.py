"""Measures the longest iteration of the engine, in CPU time, for each dashboard page and CLI
listing.

The engine runs in this process on a libSQL file. Each queue has completed, failed, retrying, active
and grouped jobs.
"""

import argparse
import asyncio
import gc
import sys
import time
from collections.abc import Awaitable
from pathlib import Path
from unittest.mock import patch

import httpx

from anvilmq._transport.settings import Settings
from anvilmq_broker.app.inproc import Inproc
from anvilmq_broker.clock import SystemClock
from anvilmq_broker.domain.messages.adding import AddJobs, NewJob
from anvilmq_broker.domain.messages.attempts import Settle
from anvilmq_broker.engine.inproc import InprocEngine
from anvilmq_broker.engine.loop import Engine
from anvilmq_broker.gateway.server import Binding, Server
from anvilmq_broker.gateway.telemetry import Telemetry
from anvilmq_broker.store import protocol
from anvilmq_broker.store.store import SqlStore
from anvilmq_cli.connections import Connection, open_admin
from anvilmq_dashboard import server as dashboard
from bench import harness, report, storage
from tests.support import bundles
from tests.support.sample_shop import Shop

NAME = "many-queues"
ABOUT = "the engine's longest pause for a dashboard page or CLI command with 5,000 queues"

COLUMNS = [report.Column("ms", "CPU ms", 0), report.Column("calls", "calls", 0)]
_PAGES = [
    f"/jobs?state={state}" for state in ("waiting", "active", "delayed", "completed", "failed")
]
_PAGES += ["/jobs?state=completed&search=missing", "/jobs?retrying=1", "/errors"]
_COMMANDS = [
    "doctor",
    "queue list",
    "job errors",
    "job list --state completed",
    "job list --state failed --name missing",
    "job retry --state failed --dry-run",
    "job retry --state failed --yes",
]


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--queues", type=int, default=5_000, help="number of queues")


def run(options: argparse.Namespace) -> report.Result:
    with harness.temporary_directory(options.directory) as directory:
        cases = asyncio.run(measure(_fill(directory, options.queues), _PAGES, _COMMANDS))
    title = f"Longest engine iteration with {options.queues:,} queues"
    return report.Result(NAME, title, COLUMNS, cases)


def _fill(directory: Path, queues: int) -> SqlStore:
    policy = bundles.policy(max_attempts=2, lease_ms=3_600_000)
    with storage.fresh_store(directory) as store:
        for first in range(0, queues, 100):
            batch = store.begin(SystemClock().wall_ms())
            names = [f"tenant-{index}" for index in range(first, min(first + 100, queues))]
            jobs = [
                NewJob(name, "task", policy=policy, group_id=group)
                for name in names
                for group in ("", "", "", "g", "g")
            ]
            ((_, effects),) = batch.apply([AddJobs(jobs)], lambda _: protocol.Slot("bench"))
            started = [
                effect.delivery for effect in effects if isinstance(effect, protocol.Started)
            ]
            plain = sorted((one for one in started if not one.group_id), key=lambda one: one.number)
            failed = [bundles.fail(one, non_retryable=True) for one in plain[1::3]]
            settlements = [
                *map(bundles.complete, plain[::3]),
                *failed,
                *map(bundles.fail, plain[2::3]),
            ]
            assert len(settlements) == 3 * len(names)
            batch.apply([Settle(settlements)], protocol.no_slot)
            batch.commit()
    return store


async def measure(store: SqlStore, paths: list[str], commands: list[str]) -> list[report.Case]:
    """Load every page of the sample shop and these others, and then run the commands."""
    durations, step = list[float](), Engine.step

    def timed_step(engine: Engine) -> None:
        began = time.thread_time()
        step(engine)
        durations.append(time.thread_time() - began)

    async def case(name: str, action: Awaitable[None]) -> report.Case:
        # The engine's own process would not collect the dashboard's objects.
        gc.freeze()
        durations.clear()
        with patch.object(Telemetry, "ended") as calls:
            await action
        return report.Case(
            name, [{"ms": max(durations, default=0) * 1_000, "calls": calls.call_count}]
        )

    async def load(path: str) -> None:
        (await http.get(path)).raise_for_status()

    async def command(line: str) -> None:
        words = [
            sys.executable,
            "-m",
            "anvilmq_cli",
            *line.split(),
            "--url",
            address,
            "--timeout",
            "5m",
        ]
        process = await asyncio.create_subprocess_exec(*words, stdout=asyncio.subprocess.DEVNULL)
        assert await process.wait() == 0, line

    broker = Inproc(InprocEngine(store, SystemClock()))
    await broker.start()
    server = Server(broker.gateway, Binding("127.0.0.1", 0, None, False))
    try:
        address = f"127.0.0.1:{await server.start()}"
        await server.serving(True)
        async with (
            open_admin(Connection(url=address, timeout_s=300)) as admin,
            dashboard.serve(dashboard.listen(port=0), Settings(address), timeout_s=300) as url,
            httpx.AsyncClient(
                base_url=httpx.URL(url).join("/"), trust_env=False, timeout=300
            ) as http,
        ):
            pages = await Shop(admin).populate() | {path: path for path in paths}
            with patch.object(Engine, "step", timed_step):
                cases = [await case(name, load(path)) for name, path in pages.items()]
                return cases + [await case(line, command(line)) for line in commands]
    finally:
        await server.stop(0)
        await broker.stop()
