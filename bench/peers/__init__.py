"""Compares AnvilMQ with other job queues, in alternating runs.

The method is described in docs/explanation/performance.md.
"""

import argparse
import sys
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from anvilmq_broker.engine.timers.pruner import FIRST_CHECK_MS
from bench import harness, machine, report, slow_disk
from bench.broker import Broker, Server, add_baseline_argument
from bench.peers import install, workloads
from bench.peers.systems import OURS, SYSTEMS, System
from bench.peers.workloads import WORKLOADS, Workload

NAME = "peers"
ABOUT = "throughput, latency and memory beside BullMQ, GroupMQ, Graphile Worker, NATS, Celery and Dramatiq"
_TURN_WARM_UP_JOBS = 200
_TRIAL_DIVISOR = 4
"""The run that estimates a system's rate is this many times shorter than the workload's default."""


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--workloads", nargs="+", choices=WORKLOADS, default=list(WORKLOADS), help="default: all"
    )
    parser.add_argument(
        "--systems",
        nargs="+",
        choices=[*SYSTEMS, "baseline"],
        help="default: depends on the workload",
    )
    length = parser.add_mutually_exclusive_group()
    length.add_argument("--jobs", type=int, help="jobs per run (default: depends on the workload)")
    length.add_argument(
        "--seconds", type=float, help="give each system enough jobs for runs of this length"
    )
    add_baseline_argument(parser)
    parser.add_argument(
        "--turns",
        action="store_true",
        help="keep every server running, so that short runs follow each other closely",
    )
    slow_disk.add_argument(parser)


def run(options: argparse.Namespace) -> list[report.Result]:
    systems = dict(SYSTEMS)
    if options.baseline:
        systems["baseline"] = System("Baseline", partial(Broker, python=options.baseline))
    elif "baseline" in (options.systems or ()):
        sys.exit("error: --systems baseline needs --baseline PYTHON")
    selections = {name: _select(name, systems, options.systems) for name in options.workloads}
    if options.slow_disk and any(
        key.startswith("nats") for selected in selections.values() for key in selected
    ):
        sys.exit(
            "error: --slow-disk cannot delay the flushes of NATS; select other systems with --systems"
        )
    with slow_disk.simulated(options.slow_disk):
        results = [compare(name, selected, options) for name, selected in selections.items()]
    results[-1].notes.append(install.versions())
    return results


def _select(name: str, systems: dict[str, System], keys: list[str] | None) -> dict[str, System]:
    """Return the systems for a workload, or exit if one of them cannot run it."""
    selected = {
        key: systems[key]
        for key in keys or (*OURS, *WORKLOADS[name].peers, "baseline")
        if key in systems
    }
    for key, system in selected.items():
        if WORKLOADS[name].load.mode not in system.modes:
            supported = " ".join(
                other for other, workload in WORKLOADS.items() if workload.load.mode in system.modes
            )
            sys.exit(
                f"error: {key} does not support the workload {name}; it supports --workloads {supported}"
            )
    return selected


def compare(name: str, systems: dict[str, System], options: argparse.Namespace) -> report.Result:
    """Run a workload on each system in turn."""
    workload = WORKLOADS[name]
    load = replace(workload.load, payload=options.payload, jobs=options.jobs or workload.load.jobs)
    if options.turns:
        # Only the clients are new in each turn.
        load = replace(load, warm_up=min(load.warm_up, _TURN_WARM_UP_JOBS))
    cases = {key: report.Case(system.title, []) for key, system in systems.items()}
    # Memory use does not depend on timing, so it is measured once.
    runs = options.runs if load.workers else 1
    with ExitStack() as kept:
        running = {
            key: _start(kept, system, options.directory)
            for key, system in systems.items()
            if options.turns
        }

        def run_once(key: str, jobs: int) -> dict[str, float]:
            with ExitStack() as stack:
                directory, server = running.get(key) or _start(
                    stack, systems[key], options.directory
                )
                try:
                    return _measure(systems[key], replace(load, jobs=jobs), directory, server)
                except AssertionError as error:
                    error.add_note(f"The system was {systems[key].title}.")
                    raise

        jobs = dict.fromkeys(systems, load.jobs)
        if options.seconds and load.workers:
            for key in systems:
                rate = run_once(key, load.jobs // _TRIAL_DIVISOR)["rate"]
                jobs[key] = round(rate * options.seconds)
        for key in harness.turns(workload.title, list(systems), runs):
            figures = run_once(key, jobs[key])
            assert key not in OURS or not figures.get("reordered"), "jobs started out of order"
            cases[key].runs.append(figures)
    columns = [
        column
        for column in workloads.COLUMNS
        if any(case.values(column.key) for case in cases.values())
    ]
    suffix = f", {slow_disk.TITLE}" * options.slow_disk
    ratios = _describe_ratios(workload, cases)
    return report.Result(
        name + suffix, workload.title + suffix, columns, list(cases.values()), ratios
    )


def measure(system: System, load: harness.Load, parent: Path | None) -> dict[str, float]:
    """Run a load on a new server and return its figures."""
    with ExitStack() as stack:
        return _measure(system, load, *_start(stack, system, parent))


def _start(stack: ExitStack, system: System, parent: Path | None) -> tuple[Path, Server]:
    directory = stack.enter_context(harness.temporary_directory(parent))
    return directory, stack.enter_context(system.start(directory))


def _measure(
    system: System, load: harness.Load, directory: Path, server: Server
) -> dict[str, float]:
    if load.mode != "bulk" or not system.is_fast_in_bulk:
        load = replace(load, jobs=min(load.jobs, system.max_jobs))
    if not load.workers:
        return _measure_stored(load, server)
    if load.keep_completed and isinstance(server, Broker):
        # A broker that has just started deletes nothing, which would give it an advantage.
        time.sleep(FIRST_CHECK_MS / 1_000)
    outcome = harness.measure_server(load, directory, server, machine.wait_until_idle)
    return workloads.figures(load, outcome)


def _measure_stored(load: harness.Load, server: Server) -> dict[str, float]:
    """Measure memory with the jobs waiting, and how much longer they make a broker take to
    start.
    """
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
    our_keys = [key for key in cases if key in OURS] or [
        key for key in cases if key.endswith("-layer")
    ]
    return [
        f"{column.title}, {ours.name} ÷ {peer.name}: {report.summarize(ours.ratios(peer, column.key), 2)}"
        for column in workloads.COLUMNS
        if column.key in workload.compared
        for ours in (case for key, case in cases.items() if key in our_keys)
        for peer in (case for key, case in cases.items() if key not in our_keys)
    ]
