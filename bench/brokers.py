"""Measures the combined throughput of several brokers that use separate schemas of one PostgreSQL
server.

Each broker has one producer and one worker. The total number of jobs, adds in flight and slots is
the same in every case.
"""

import argparse
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

from bench import harness, report, slow_disk
from bench.peers.on_postgres import broker_on_postgres
from bench.peers.workloads import WARM_UP_JOBS

NAME = "brokers"
ABOUT = "throughput of several brokers that share one PostgreSQL server"

_INFLIGHT = 128
_SLOTS = 200
_START_TIMEOUT_S = 120
_COLUMNS = [
    report.Column("rate", "jobs/s"),
    report.Column("p50_ms", "p50 ms", 1),
    report.Column("engine", "engine CPU µs/job"),
    report.Column("gateway", "gateway"),
    report.Column("postgres", "PostgreSQL"),
]


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.set_defaults(runs=3)
    parser.add_argument(
        "--brokers",
        nargs="+",
        type=int,
        default=[1, 2, 4],
        help="counts to compare (default 1 2 4)",
    )
    parser.add_argument(
        "--jobs", type=int, default=20_000, help="total jobs per run (default 20000)"
    )
    slow_disk.add_argument(parser)


def run(options: argparse.Namespace) -> report.Result:
    cases = [report.Case(f"{count} broker{'s' * (count > 1)}", []) for count in options.brokers]
    with slow_disk.simulated(options.slow_disk):
        for _ in range(options.runs):
            for count, case in zip(options.brokers, cases, strict=True):
                case.runs.append(_measure(count, options))
    first, *others = cases
    ratios = [
        f"jobs/s, {case.name} ÷ {first.name}: {report.summarize(case.ratios(first, 'rate'), 2)}"
        for case in others
    ]
    title = "Brokers on one PostgreSQL server" + f", {slow_disk.TITLE}" * options.slow_disk
    return report.Result(NAME, title, _COLUMNS, cases, ratios)


def _measure(count: int, options: argparse.Namespace) -> dict[str, float]:
    load = harness.Load(
        "add",
        options.jobs // count,
        options.payload,
        producers=1,
        workers=1,
        inflight=max(1, _INFLIGHT // count),
        concurrency=max(1, _SLOTS // count),
        warm_up=min(WARM_UP_JOBS, options.jobs) // count,
    )
    all_ready = threading.Barrier(count, timeout=_START_TIMEOUT_S)
    with ExitStack() as stack:
        directories = [
            stack.enter_context(harness.temporary_directory(options.directory))
            for _ in range(count)
        ]
        brokers = [stack.enter_context(broker_on_postgres(directory)) for directory in directories]
        with ThreadPoolExecutor(count) as threads:
            runs = [
                threads.submit(harness.measure_server, load, directory, broker, all_ready.wait)
                for directory, broker in zip(directories, brokers, strict=True)
            ]
            outcomes = [run.result() for run in runs]
    jobs, slowest = load.jobs * count, max(outcomes, key=lambda outcome: outcome.seconds)
    return {
        "rate": jobs / slowest.seconds,
        "p50_ms": report.percentile([wait for outcome in outcomes for wait in outcome.wait_us], 0.5)
        / 1e3,
        **{
            part: sum(outcome.cpu_s[part] for outcome in outcomes) * 1e6 / jobs
            for part in ("engine", "gateway")
        },
        # Every run samples the whole server, and the slowest run spans the others.
        "postgres": slowest.cpu_s["postgres"] * 1e6 / jobs,
    }
