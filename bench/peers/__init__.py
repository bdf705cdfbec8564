"""Compares AnvilMQ with other job queues, in alternating runs.

The method is described in docs/explanation/performance.md.
"""

from __future__ import annotations

import argparse
import sys
import time
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from anvilmq_broker.engine.pruner import FIRST_CHECK_MS
from bench import harness, report
from bench.broker import Broker, Server
from bench.peers import install, workloads
from bench.peers.systems import OURS, SYSTEMS, System
from bench.peers.workloads import WORKLOADS, Workload

NAME = "peers"
ABOUT = "throughput, latency and memory beside BullMQ, GroupMQ, Graphile Worker, NATS, Celery and Dramatiq"


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--workloads", nargs="+", choices=WORKLOADS, default=list(WORKLOADS), help="default: all")
    parser.add_argument("--systems", nargs="+", choices=[*SYSTEMS, "baseline"], help="default: depends on the workload")
    parser.add_argument("--jobs", type=int, help="jobs per run (default: depends on the workload)")
    parser.add_argument("--baseline", metavar="PYTHON", help="an interpreter with another AnvilMQ version installed")


def run(options: argparse.Namespace) -> list[report.Result]:
    systems = dict(SYSTEMS)
    if options.baseline:
        systems["baseline"] = System("Baseline", partial(Broker, python=options.baseline))
    elif "baseline" in (options.systems or ()):
        sys.exit("error: --systems baseline needs --baseline PYTHON")
    selections = {name: _select(name, systems, options.systems) for name in options.workloads}
    results = [_compare(name, selected, options) for name, selected in selections.items()]
    results[-1].notes.append(install.versions())
    return results


def _select(name: str, systems: dict[str, System], keys: list[str] | None) -> dict[str, System]:
    """Return the systems for a workload, or exit if one of them cannot run it."""
    selected = {key: systems[key] for key in keys or (*OURS, *WORKLOADS[name].peers) if key in systems}
    for key, system in selected.items():
        if WORKLOADS[name].load.mode not in system.modes:
            supported = " ".join(other for other, workload in WORKLOADS.items() if workload.load.mode in system.modes)
            sys.exit(f"error: {key} does not support the workload {name}; it supports --workloads {supported}")
    return selected


def _compare(name: str, systems: dict[str, System], options: argparse.Namespace) -> report.Result:
    workload = WORKLOADS[name]
    load = replace(workload.load, payload=options.payload, jobs=options.jobs or workload.load.jobs)
    cases = {key: report.Case(system.title, []) for key, system in systems.items()}
    # Memory use does not depend on timing, so it is measured once.
    runs = options.runs if load.workers else 1
    for number in range(1, runs + 1):
        print(f"{workload.title}: run {number} of {runs}", file=sys.stderr)
        for key, system in systems.items():
            figures = measure(system, load, options.directory)
            assert key not in OURS or not figures.get("reordered"), "jobs started out of order"
            cases[key].runs.append(figures)
    columns = [column for column in workloads.COLUMNS if any(case.values(column.key) for case in cases.values())]
    return report.Result(name, workload.title, columns, list(cases.values()), _describe_ratios(workload, cases))


def measure(system: System, load: harness.Load, parent: Path | None) -> dict[str, float]:
    """Run a load on a new server and return its figures."""
    if load.mode != "bulk" or not system.is_fast_in_bulk:
        load = replace(load, jobs=min(load.jobs, system.max_jobs))
    with harness.temporary_directory(parent) as directory, system.start(directory) as server:
        if not load.workers:
            return _measure_stored(load, server)
        if load.keep_completed and isinstance(server, Broker):
            # A broker that has just started deletes nothing, which would give it an advantage.
            time.sleep(FIRST_CHECK_MS / 1_000)
        return workloads.figures(load, harness.measure_server(load, directory, server))


def _measure_stored(load: harness.Load, server: Server) -> dict[str, float]:
    """Measure memory with the jobs waiting, and how much longer they make a broker take to start."""
    empty_s = _startup_s(server) if isinstance(server, Broker) else 0
    harness.fill(load, server)
    figures = {"rss_mib": sum(server.rss_mib().values())}
    if isinstance(server, Broker):
        figures["startup"] = _startup_s(server) / empty_s
    return figures


def _startup_s(broker: Broker) -> float:
    broker.stop()
    broker.start(wait=False)
    return broker.wait_ready()


def _describe_ratios(workload: Workload, cases: dict[str, report.Case]) -> list[str]:
    return [
        f"{column.title}, {ours.name} ÷ {peer.name}: {report.summarize(ours.ratios(peer, column.key), 2)}"
        for column in workloads.COLUMNS
        if column.key in workload.compared
        for ours in (case for key, case in cases.items() if key in OURS)
        for peer in (case for key, case in cases.items() if key not in OURS)
    ]
