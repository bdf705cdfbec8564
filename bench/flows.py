"""Compares the throughput of flows with that of ordinary jobs in batches of the same size, in
alternating runs.
"""

from __future__ import annotations

import argparse
import statistics

from bench import report, single_adds

NAME = "p7"
ABOUT = "flows: 1,000 trees of 20 nodes, against as many plain jobs in batches of 20"
TARGET = 0.7
"""Target for flow nodes per second, as a fraction of the rate for ordinary jobs."""


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--inflight", type=int, default=16, help="calls in flight per producer (default 16)"
    )
    parser.add_argument(
        "--nodes", type=int, default=20, help="nodes per flow, jobs per batch (default 20)"
    )
    single_adds.load_arguments(parser)


def run(options: argparse.Namespace) -> report.Result:
    plain: list[dict[str, float]] = []
    flows: list[dict[str, float]] = []
    runs, options.runs = options.runs, 1
    for _ in range(runs):
        plain += single_adds.repeat(
            options, mode="bulk", batch=options.nodes, inflight=options.inflight
        )
        flows += single_adds.repeat(
            options, mode="flow", batch=options.nodes, inflight=options.inflight
        )
    for one, other in zip(plain, flows, strict=True):
        one["ratio"], other["ratio"] = 1.0, other["rate"] / one["rate"]
    options.runs = runs
    cases = [
        report.Case(f"plain, batches of {options.nodes}", plain),
        report.Case(f"flows of {options.nodes} nodes", flows),
    ]
    title = f"Flows; target {TARGET} of the plain rate, here {statistics.median(run['ratio'] for run in flows):.2f}"
    return report.Result(
        NAME, title, [report.Column("ratio", "ratio", 2), *single_adds.COLUMNS], cases
    )
