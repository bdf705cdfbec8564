"""Compares the throughput of grouped jobs with GroupMQ on Redis, and checks the order within every group.

Both systems get the same number of client processes, concurrent adds and concurrent handlers, and their runs alternate.
AnvilMQ flushes every commit, retains finished jobs, and is timed until the last completion is on disk. GroupMQ keeps
its default of deleting finished jobs, and is timed until the last handler starts.
"""

from __future__ import annotations

import argparse
import statistics
from itertools import pairwise

from bench import groupmq, harness, report, single_adds

NAME = "p5"
ABOUT = "500 ordered groups, 4 workers × 50 slots, beside GroupMQ on Redis"

_COLUMNS = [
    report.Column("rate", "jobs/s"),
    report.Column("cpu_us", "total CPU µs/job"),
    report.Column("engine_us", "engine or Redis"),
    report.Column("gateway_us", "gateways"),
    report.Column("producers_us", "producers"),
    report.Column("workers_us", "workers"),
    report.Column("reordered", "out of order"),
]
_GROUPMQ_CASES = {
    "GroupMQ, everysec": ("everysec", False),
    "GroupMQ, everysec, autoBatch": ("everysec", True),
    "GroupMQ, always": ("always", False),
}


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--groups", type=int, default=500, help="groups, divided among the producers (default 500)")
    parser.add_argument("--inflight", type=int, default=64, help="adds in flight per producer (default 64)")
    parser.add_argument("--alone", action="store_true", help="skip GroupMQ")
    single_adds.load_arguments(parser, concurrency=50)


def run(options: argparse.Namespace) -> report.Result:
    groups = max(1, options.groups // options.producers)
    load = single_adds.load_of(options, mode="grouped", inflight=options.inflight, groups=groups)
    ours = report.Case("AnvilMQ", [])
    others = [] if options.alone else [report.Case(name, []) for name in _GROUPMQ_CASES]
    notes = [groupmq.versions()] if others else []
    for _ in range(options.runs):
        ours.runs.append(_figures(harness.measure(load, options.folder), groups))
        assert not ours.runs[-1]["reordered"], "jobs started out of order"
        for case in others:
            appendfsync, auto_batch = _GROUPMQ_CASES[case.name]
            with (
                harness.folder(options.folder) as directory,
                groupmq.running(directory, appendfsync=appendfsync, auto_batch=auto_batch) as server,
            ):
                case.runs.append(_figures(harness.measure_server(load, directory, server), groups))
    for case in others:
        ratio = statistics.median(a / b for a, b in zip(ours.values("rate"), case.values("rate"), strict=True))
        notes.append(f"AnvilMQ ran at {ratio:.2f} times the rate of {case.name}.")
    return report.Result(NAME, f"{groups * options.producers} ordered groups", _COLUMNS, [ours, *others], notes)


def _figures(outcome: harness.Outcome, groups: int) -> dict[str, float]:
    by_group: dict[tuple[int, int], list[int]] = {}
    for key in outcome.start_order:
        producer, n = divmod(key, 1 << 32)
        by_group.setdefault((producer, n % groups), []).append(n)
    reordered = sum(later < earlier for started in by_group.values() for earlier, later in pairwise(started))
    return single_adds.figures(outcome) | {"cpu_us": sum(map(outcome.cpu_us, outcome.cpu_s)), "reordered": reordered}
