"""Compares the PostgreSQL store with Procrastinate, Graphile Worker and the libSQL store, in
alternating runs.

Every system gets the same number of producer and worker processes, and flushes every commit.
Graphile Worker has its recommended 24 slots and deletes completed jobs. The others have equal slots
and keep them. AnvilMQ also runs its broker on the same machine. They share one server with default
settings, whose files are in TMPDIR.
"""

from __future__ import annotations

import argparse
import sys

from bench import harness, report
from bench.broker import Broker
from bench.peers.on_postgres import (
    PROCRASTINATE_VERSION,
    broker_on_postgres,
    graphile,
    procrastinate,
)
from bench.peers.systems import System
from bench.peers.workloads import WARM_UP_JOBS, figures

NAME = "postgres"
ABOUT = "throughput on PostgreSQL beside Procrastinate, Graphile Worker and libSQL"

_INFLIGHT = {"add": 64, "bulk": 1}
_TITLES = {"add": "Single adds, 64 in flight per producer", "bulk": "Bulk adds of 100"}
_PROCRASTINATE_JOBS = 1_000
_GRAPHILE_JOBS = {"add": 3_000, "bulk": sys.maxsize}
_COLUMNS = [
    report.Column("rate", "jobs/s"),
    report.Column("cpu_us", "CPU µs/job"),
    report.Column("postgres", "PostgreSQL"),
    report.Column("engine", "engine"),
    report.Column("rss_mib", "broker MiB"),
]


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.set_defaults(runs=3)
    parser.add_argument(
        "--modes", nargs="+", choices=_TITLES, default=list(_TITLES), help="default: all"
    )
    parser.add_argument(
        "--jobs", type=int, default=10_000, help="jobs per AnvilMQ run (default 10000)"
    )
    parser.add_argument(
        "--pairs", type=int, default=1, help="number of producers, and of workers (default 1)"
    )
    parser.add_argument("--concurrency", type=int, default=50, help="slots per worker (default 50)")


def run(options: argparse.Namespace) -> list[report.Result]:
    return [_compare(mode, options) for mode in options.modes]


def _compare(mode: str, options: argparse.Namespace) -> report.Result:
    systems: list[System] = [
        System("AnvilMQ on PostgreSQL", broker_on_postgres),
        System(f"Procrastinate {PROCRASTINATE_VERSION}", procrastinate, _PROCRASTINATE_JOBS),
        System("Graphile Worker", graphile, _GRAPHILE_JOBS[mode]),
        System("AnvilMQ on libSQL", Broker),
    ]
    cases = [report.Case(system.title, []) for system in systems]
    for number in range(1, options.runs + 1):
        print(f"{_TITLES[mode]}: run {number} of {options.runs}", file=sys.stderr)
        for system, case in zip(systems, cases, strict=True):
            case.runs.append(_measure(system, mode, options))
    ours, *others = cases
    ratios = [
        f"jobs/s, {ours.name} ÷ {other.name}: {report.summarize(ours.ratios(other, 'rate'), 2)}"
        for other in others
    ]
    return report.Result(f"{NAME}-{mode}", _TITLES[mode], _COLUMNS, cases, ratios)


def _measure(system: System, mode: str, options: argparse.Namespace) -> dict[str, float]:
    load = harness.Load(
        mode,
        min(options.jobs, system.max_jobs),
        options.payload,
        producers=options.pairs,
        workers=options.pairs,
        inflight=_INFLIGHT[mode],
        concurrency=options.concurrency,
        warm_up=min(WARM_UP_JOBS, system.max_jobs // 10) // options.pairs,
    )
    with (
        harness.temporary_directory(options.directory) as directory,
        system.start(directory) as server,
    ):
        return figures(load, harness.measure_server(load, directory, server)) | {
            "rss_mib": sum(server.rss_mib().values())
        }
