"""Compares durable handlers with DBOS. Each system runs ten-step workflows, 50 at a time, from one
Python process.

That process starts the workflows, runs their empty steps and waits for their results. Every step is
flushed to disk.
"""

import argparse
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from bench import harness, report
from bench.broker import Broker, add_baseline_argument
from bench.peers import install, on_postgres

NAME = "workflows"
ABOUT = "steps per second of ten-step workflows, against DBOS on PostgreSQL"
DBOS_VERSION: Final = on_postgres.VERSIONS["dbos"]
_SYSTEMS: Final = {
    "libsql": "AnvilMQ on libSQL",
    "postgres": "AnvilMQ on PostgreSQL",
    "dbos-async": "DBOS on PostgreSQL, async",
    "dbos-threads": "DBOS on PostgreSQL, threads",
}
_COLUMNS: Final = [
    report.Column("rate", "steps/s"),
    report.Column("ratio", "ratio to the faster DBOS", 1),
]


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--seconds", type=float, default=10, help="length of a run (default 10)")
    parser.add_argument("--inflight", type=int, default=50, help="workflows at a time (default 50)")
    add_baseline_argument(parser)


def run(options: argparse.Namespace) -> report.Result:
    titles = ({"baseline": "Baseline"} if options.baseline else {}) | _SYSTEMS
    cases = {system: report.Case(title, []) for system, title in titles.items()}
    for system in harness.turns("Durable steps", list(cases), options.runs):
        cases[system].runs.append({"rate": _measure(system, options)})
    fastest_peer = list(
        map(
            max,
            cases["dbos-async"].values("rate"),
            cases["dbos-threads"].values("rate"),
            strict=True,
        )
    )
    for case in cases.values():
        for figures, peer_rate in zip(case.runs, fastest_peer, strict=True):
            figures["ratio"] = figures["rate"] / peer_rate
    notes = [
        f"DBOS {DBOS_VERSION}",
        *report.baseline_ratios(cases["libsql"], cases.get("baseline"), _COLUMNS[:1]),
    ]
    return report.Result(NAME, "Durable steps", _COLUMNS, list(cases.values()), notes)


def _measure(system: str, options: argparse.Namespace) -> float:
    environment = dict(os.environ)
    if system.startswith("dbos"):
        environment["PYTHONPATH"] = str(install.python_packages("dbos", f"dbos=={DBOS_VERSION}"))
    python = options.baseline if system == "baseline" else sys.executable
    with (
        harness.temporary_directory(options.directory) as directory,
        _server(system, directory, python) as url,
    ):
        arguments = [system, url, str(options.inflight), str(options.seconds)]
        command = [python, "-m", "bench.workflow_client", *arguments]
        output = subprocess.check_output(command, env=environment, timeout=options.seconds + 300)
    return float(json.loads(output.splitlines()[-1]))


@contextmanager
def _server(system: str, directory: Path, python: str) -> Iterator[str]:
    if system.startswith("dbos"):
        yield on_postgres.database_server().create_database()
    else:
        is_postgres = system == "postgres"
        with (
            on_postgres.broker_on_postgres(directory)
            if is_postgres
            else Broker(directory, python=python) as broker
        ):
            yield broker.url
