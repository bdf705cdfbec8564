"""Measures end-to-end throughput when each producer adds one batch of jobs at a time."""

from __future__ import annotations

import argparse

from bench import report, single_adds

NAME = "p2"
ABOUT = "end to end, bulk: 4 producers × batches of 100, 4 workers"


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--batch", type=int, nargs="+", default=[100], help="jobs per bulk (default 100)")
    single_adds.load_arguments(parser)


def run(options: argparse.Namespace) -> report.Result:
    cases = [
        report.Case(f"{options.producers} × bulk of {batch}", single_adds.repeat(options, mode="bulk", batch=batch))
        for batch in options.batch
    ]
    return report.Result(NAME, "End to end, bulk", single_adds.COLUMNS, cases)
