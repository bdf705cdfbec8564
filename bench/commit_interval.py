"""Measures how ANVILMQ_COMMIT_INTERVAL trades latency for CPU time at a fixed arrival rate, in
alternating runs.
"""

import argparse
import sys
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from bench import peers, report
from bench.broker import Broker, add_baseline_argument
from bench.peers.systems import System
from bench.peers.workloads import COLUMNS, WORKLOADS

NAME = "commit-interval"
ABOUT = "CPU time and latency at a fixed rate, for several commit intervals"


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--intervals",
        nargs="+",
        default=["0", "10ms", "20ms", "50ms"],
        help="the values to compare",
    )
    parser.add_argument("--rate", type=int, default=400, help="arrivals per second (default 400)")
    parser.add_argument("--seconds", type=int, default=10, help="length of a run (default 10)")
    add_baseline_argument(parser)


def run(options: argparse.Namespace) -> report.Result:
    systems = [
        System(f"Interval {interval}", partial(_broker, interval)) for interval in options.intervals
    ]
    if options.baseline:
        systems.insert(0, System("Baseline", partial(Broker, python=options.baseline)))
    load = replace(
        WORKLOADS["rate-400"].load,
        rate=options.rate,
        jobs=options.rate * options.seconds,
        payload=options.payload,
    )
    cases = [report.Case(system.title, []) for system in systems]
    for number in range(1, options.runs + 1):
        print(f"{NAME}: run {number} of {options.runs}", file=sys.stderr)
        for system, case in zip(systems, cases, strict=True):
            case.runs.append(peers.measure(system, load, options.directory))
    first, *others = cases
    ratios = [
        f"CPU, {case.name} ÷ {first.name}: {report.summarize(case.ratios(first, 'cpu_us'), 2)}"
        for case in others
    ]
    columns = [column for column in COLUMNS if first.values(column.key)]
    return report.Result(
        NAME, f"{options.rate:,} jobs per second for {options.seconds} s", columns, cases, ratios
    )


def _broker(interval: str, directory: Path) -> Broker:
    broker = Broker(directory)
    broker.settings["ANVILMQ_COMMIT_INTERVAL"] = interval
    return broker
