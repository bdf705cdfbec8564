"""Runs the queue workloads on a distant PostgreSQL server, beside Procrastinate and DBOS.

Every system reaches the same server through the same delaying proxy, which also counts round trips.
AnvilMQ's queue is at its retention limit, so it deletes a job for each one that it completes. The
other systems delete nothing.
"""

import argparse
import asyncio
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from anvilmq import Anvil
from anvilmq_broker.engine.timers.pruner import FIRST_CHECK_MS
from bench import harness, messages, report
from bench.broker import Server, add_baseline_argument
from bench.delaying_proxy import Proxy, add_latency_argument, delaying_proxy
from bench.harness import Load
from bench.peers import on_postgres, workloads

NAME = "remote-postgres"
ABOUT = "throughput and round trips on PostgreSQL with latency, beside Procrastinate and DBOS"


class _Workload(NamedTuple):
    title: str
    load: Load
    has_peers: bool = False


_PEERS: Final = {"procrastinate": "Procrastinate", "dbos": "DBOS"}
_SYSTEMS: Final = {"anvilmq": "AnvilMQ", "baseline": "Baseline", **_PEERS}
_KEPT: Final = 10_000
_PEER_JOBS: Final = 1_200
_ADDS: Final = Load(
    "add", 8_000, 1024, producers=1, workers=1, inflight=64, concurrency=100, warm_up=200
)
_BACKLOG: Final = replace(_ADDS, warm_up=0, drain=True)
_WORKLOADS: Final = {
    "single": _Workload("64 concurrent adds", _ADDS, has_peers=True),
    "backlog": _Workload("A backlog", _BACKLOG, has_peers=True),
    "bulk": _Workload("Bulk adds of 100", replace(_ADDS, mode="bulk", inflight=1)),
    "flows": _Workload(
        "Flows of 20", replace(_ADDS, mode="flow", jobs=5_000, batch=20, inflight=16)
    ),
    "groups": _Workload(
        "500 ordered groups", replace(_ADDS, mode="grouped", jobs=5_000, groups=500)
    ),
    "group-backlog": _Workload(
        "A backlog in each of 50 groups", replace(_BACKLOG, mode="grouped", jobs=3_000, groups=50)
    ),
    "sequential": _Workload("One add at a time", replace(_ADDS, jobs=400, inflight=1)),
    "one-slot": _Workload(
        "A backlog and one worker slot", replace(_BACKLOG, jobs=300, concurrency=1, prefetch=0)
    ),
}
_COLUMNS: Final = [
    report.Column("rate", "jobs/s"),
    report.Column("add_rate", "adds/s"),
    report.Column("round_trips", "round trips/job", 3),
    report.Column("commits", "commits/job", 3),
    report.Column("cpu_us", "CPU µs/job"),
    report.Column("engine", "engine"),
    report.Column("postgres", "PostgreSQL"),
    report.Column("proxy", "proxy"),
]


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--workloads", nargs="+", choices=_WORKLOADS, default=list(_WORKLOADS), help="default: all"
    )
    parser.add_argument(
        "--peers", nargs="*", choices=_PEERS, default=list(_PEERS), help="default: all"
    )
    add_latency_argument(parser)
    add_baseline_argument(parser)


def run(options: argparse.Namespace) -> list[report.Result]:
    pythons = {"anvilmq": sys.executable}
    if options.baseline:
        pythons["baseline"] = options.baseline
    with ExitStack() as stack:
        port = on_postgres.database_server().port
        proxy = stack.enter_context(delaying_proxy(port, options.latency_ms / 1_000))
        brokers: dict[str, Server] = {}
        for key, python in pythons.items():
            directory = stack.enter_context(harness.temporary_directory(options.directory))
            broker = stack.enter_context(on_postgres.broker_on_postgres(directory, proxy, python))
            brokers[key] = broker
        # A broker that has just started deletes nothing.
        prunes_at = time.monotonic() + FIRST_CHECK_MS / 1_000
        for server in brokers.values():
            _reach_retention_limit(server, directory, options.payload)
        time.sleep(max(0, prunes_at - time.monotonic()))
        results = [_compare(name, brokers, proxy, options) for name in options.workloads]
    versions = [f"{_PEERS[key]} {on_postgres.VERSIONS[key]}" for key in options.peers]
    results[-1].notes.append(", ".join([f"{options.latency_ms:g} ms of latency", *versions]))
    return results


def _reach_retention_limit(broker: Server, directory: Path, payload: int) -> None:
    async def set_limit() -> None:
        async with Anvil(broker.url) as app:
            await app.queue(messages.QUEUE).update(max_completed=_KEPT)

    asyncio.run(set_limit())
    load = replace(_WORKLOADS["bulk"].load, jobs=_KEPT, payload=payload)
    harness.measure_server(load, directory, broker)


def _compare(
    name: str, brokers: dict[str, Server], proxy: Proxy, options: argparse.Namespace
) -> report.Result:
    workload = _WORKLOADS[name]
    load = replace(workload.load, payload=options.payload)
    peers = options.peers if workload.has_peers else []
    cases = {key: report.Case(_SYSTEMS[key], []) for key in (*brokers, *peers)}
    for key in harness.turns(workload.title, list(cases), options.runs):
        with harness.temporary_directory(options.directory) as directory:
            if key in brokers:
                figures = _measure(load, directory, brokers[key], proxy)
                assert not figures.get("reordered"), "jobs started out of order"
            else:
                with on_postgres.python_library(key, proxy) as peer:
                    peer_load = replace(load, jobs=_PEER_JOBS)
                    # Procrastinate fetches from a backlog more slowly without statistics.
                    analyze = key == "procrastinate"
                    figures = _measure(peer_load, directory, peer, proxy, analyze=analyze)
        cases[key].runs.append(figures)
    ours = cases["anvilmq"]
    notes = [
        f"jobs/s ÷ {case.name}: {report.summarize(ours.ratios(case, 'rate'), 2)}"
        for case in cases.values()
        if case is not ours
    ]
    return report.Result(name, workload.title, _COLUMNS, list(cases.values()), notes)


def _measure(
    load: Load, directory: Path, server: Server, proxy: Proxy, *, analyze: bool = False
) -> dict[str, float]:
    earlier_round_trips = 0
    earlier_cpu_s = 0.0

    def start_counting() -> None:
        nonlocal earlier_round_trips, earlier_cpu_s
        if analyze:
            on_postgres.analyze(server)
        earlier_round_trips = proxy.round_trips()
        earlier_cpu_s = proxy.cpu_s()

    outcome = harness.measure_server(load, directory, server, start_counting)
    outcome.cpu_s["proxy"] = proxy.cpu_s() - earlier_cpu_s
    round_trips = proxy.round_trips() - earlier_round_trips
    return workloads.figures(load, outcome) | {"round_trips": round_trips / outcome.jobs}
