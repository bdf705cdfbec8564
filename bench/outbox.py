"""Measures the time from the commit of an outbox row in PostgreSQL to the start of its job."""

from __future__ import annotations

import argparse
import asyncio
import time

import psycopg
import sqlalchemy as sa

from anvilmq import Anvil, Job
from anvilmq.contrib.sqlalchemy import Outbox
from bench import harness, report
from bench.broker import Broker
from tests.support import postgres

NAME = "outbox"
ABOUT = "time from the commit of an outbox row to the start of its job"

_COLUMNS = [
    report.Column("p50", "median, ms", 0),
    report.Column("p99", "99th percentile, ms", 0),
    report.Column("max", "maximum, ms", 0),
]
_INTERVAL_S = 0.037
"""Time between transactions. It does not divide the poll interval, so commits fall on every phase of it."""


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--jobs", type=int, default=300)
    parser.add_argument("--bad-rows", type=int, default=0, help="start with this many rejected and damaged rows")
    parser.set_defaults(runs=3)


def run(options: argparse.Namespace) -> report.Result:
    runs = []
    for _ in range(options.runs):
        with (
            harness.temporary_directory(options.directory) as directory,
            Broker(directory) as broker,
            postgres.server().schema() as url,
        ):
            runs.append(asyncio.run(_measure(broker.url, url, options.jobs, options.bad_rows)))
    return report.Result(NAME, "Outbox", _COLUMNS, [report.Case("one relay, default poll interval", runs)])


async def _measure(broker_url: str, database_url: str, jobs: int, bad_rows: int) -> dict[str, float]:
    app, metadata = Anvil(broker_url), sa.MetaData()
    engine = sa.create_engine("postgresql+psycopg://", creator=lambda: psycopg.connect(database_url))
    outbox = Outbox(metadata)
    metadata.create_all(engine)
    outbox.add_relay(app, engine)
    if bad_rows:
        await app.queue("full").update(max_jobs=1)
        await (rejected := app.ref("full", "export")).add(0)
        row = outbox.insert(rejected, 1).compile().params | {"error": "", "retry_at_ms": 0}
        damaged = row | {"queue": "outbox", "job": b"damaged"}
        with engine.begin() as connection:
            connection.execute(
                outbox.table.insert(), [(row, damaged)[n % 2] | {"lane": str(n)} for n in range(bad_rows)]
            )
    delays_ms: asyncio.Queue[float] = asyncio.Queue()

    @app.job(queue="outbox")
    async def record(job: Job, began: float) -> None:  # noqa: ARG001
        delays_ms.put_nowait((time.monotonic() - began) * 1_000)

    def produce() -> None:
        for _ in range(jobs):
            with engine.begin() as connection:
                connection.execute(outbox.insert(record, time.monotonic()))
            time.sleep(_INTERVAL_S)

    async with app, app.worker():
        await asyncio.to_thread(produce)
        async with asyncio.timeout(60):
            delays = sorted([await delays_ms.get() for _ in range(jobs)])
    engine.dispose()
    return {"p50": report.percentile(delays, 0.5), "p99": report.percentile(delays, 0.99), "max": delays[-1]}
