"""Times each feature through the CLI, the SDKs, HTTP and the dashboard, on a small and a large
store.

A figure is the CPU time of one operation in all processes, including the client. The large store
has 300 times the jobs of the small one, so a high ratio shows a cost that grows with the store.
Some operations, such as a search or a retry by filter, must grow. Use a new --seed to get a store
to which no code has been tuned.
"""

import argparse
import asyncio
import re
from collections import defaultdict
from contextlib import ExitStack
from typing import Final

from bench import harness, report
from bench.broker import Broker
from bench.delaying_proxy import add_latency_argument, delaying_proxy
from bench.peers import on_postgres
from bench.survey import cli, data, dependents, node, problems, python, web
from bench.survey.meter import Cost, Meter

NAME = "survey"
ABOUT = "every feature through every interface, on a small and a large store"

# The last four entries change the store so much that they would affect the others.
_SUBJECTS: Final = {
    "dashboard": web.measure_pages,
    "http": web.measure_api,
    "cli": cli.measure_queries,
    "python": python.measure_calls,
    "node": node.measure,
    "handlers": python.measure_handlers,
    "files": cli.measure_files,
    "dependents": dependents.measure,
    "problems": problems.measure,
    "bulk": cli.measure_bulk_actions,
}
_COLUMNS: Final = [
    report.Column("small_ms", "small, CPU ms", 1),
    report.Column("large_ms", "large, CPU ms", 1),
    report.Column("ratio", "ratio", 1),
    report.Column("broker_ms", "large, broker's CPU ms", 1),
    report.Column("elapsed_ms", "large, elapsed ms", 1),
]
_POSTGRES_COLUMNS: Final = [
    *_COLUMNS,
    report.Column("small_round_trips", "small, round trips", 1),
    report.Column("round_trips", "large, round trips", 1),
]


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.set_defaults(runs=3)
    parser.add_argument("--subjects", nargs="+", choices=_SUBJECTS, default=list(_SUBJECTS))
    parser.add_argument(
        "--only", type=re.compile, default="", help="a regular expression that selects rows"
    )
    parser.add_argument(
        "--jobs", type=int, default=150_000, help="jobs in the large store (default 150,000)"
    )
    parser.add_argument("--seed", type=int, default=1, help="seed of the stores (default 1)")
    parser.add_argument("--postgres", action="store_true", help="store the jobs in PostgreSQL")
    add_latency_argument(parser)


def run(options: argparse.Namespace) -> list[report.Result]:
    sizes = {"small": options.jobs // 300, "large": options.jobs}
    runs: dict[str, list[dict[str, dict[str, Cost]]]] = defaultdict(list)
    for size in harness.turns(NAME, list(sizes), options.runs):
        runs[size].append(_survey(sizes[size], options))
    columns = _POSTGRES_COLUMNS if options.postgres else _COLUMNS
    results = []
    for subject in runs["large"][0]:
        cases = []
        for name in runs["large"][0][subject]:
            figures = [
                _figures(small[subject][name], large[subject][name])
                for small, large in zip(runs["small"], runs["large"], strict=True)
            ]
            cases.append(report.Case(name, figures))
        results.append(report.Result(NAME, subject, columns, cases))
    return results


def _survey(jobs: int, options: argparse.Namespace) -> dict[str, dict[str, Cost]]:
    """Fill a new broker, and return the cost of each subject's rows."""
    with ExitStack() as stack:
        directory = stack.enter_context(harness.temporary_directory(options.directory))
        if options.postgres:
            port = on_postgres.database_server().port
            proxy = stack.enter_context(delaying_proxy(port, options.latency_ms / 1_000))
            broker = stack.enter_context(on_postgres.broker_on_postgres(directory, proxy))
        else:
            proxy = None
            broker = stack.enter_context(Broker(directory))
        store = asyncio.run(data.fill(broker.url, jobs, options.seed))
        costs = {}
        for subject, measure in _SUBJECTS.items():
            if subject in options.subjects:
                meter = Meter(broker, options.only, proxy)
                measure(meter, store)
                costs[subject] = meter.costs
        return costs


def _figures(small: Cost, large: Cost) -> dict[str, float]:
    return {
        "small_ms": small.cpu_ms,
        "large_ms": large.cpu_ms,
        "ratio": large.cpu_ms / small.cpu_ms,
        "broker_ms": large.broker_ms,
        "elapsed_ms": large.elapsed_ms,
        "small_round_trips": small.round_trips,
        "round_trips": large.round_trips,
    }
