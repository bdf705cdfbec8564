"""Measure the requests and CPU time of the runner and the operator, with many pods, FlowRuns and
JobSchedulers.

The operator, the broker and the runner are local processes. So are etcd, the API server and the
controller manager, which are installed with micromamba. The kubelet is simulated. Requests are
counted in the API server's audit log. A loop fails unless its FlowRun succeeds and each item runs
exactly once, or once per attempt if it fails.
"""

import argparse
import sys
from collections.abc import Callable
from typing import Final, NamedTuple

from bench import harness, report
from bench.pod_scale import installation, scenarios
from bench.report import Column

NAME = "pod-scale"
ABOUT = "API requests and CPU time for a loop of 1,000 pods, quiet pods, 4,000 FlowRuns and 1,000 JobSchedulers"


class _Scenario(NamedTuple):
    measure: Callable[[installation.Installation, argparse.Namespace], scenarios.Measurement]
    title: str
    requests_title: str
    columns: list[Column]


_PEAK: Final = Column("peak_mib", "peak RSS, MiB")
_SCENARIOS: Final = {
    "loop": _Scenario(
        scenarios.loop,
        "Runner, a loop of {items:,} items, {parallelism} at a time, {failing_percent}% failing{with_workspace}",
        "Requests per pod",
        [
            Column("requests", "requests per pod", 2),
            Column("cpu_ms", "CPU per pod, ms", 1),
            _PEAK,
            Column("finished_jobs", "peak finished Jobs"),
            Column("seconds", "seconds until the last pod exits"),
        ],
    ),
    "quiet": _Scenario(
        scenarios.quiet,
        "Runner, {parallelism} quiet pods",
        "Requests per minute",
        [Column("requests", "requests per minute"), Column("cpu_s", "CPU per minute, s", 2), _PEAK],
    ),
    "edit": _Scenario(
        scenarios.edit,
        "Operator, an edit of a template with {finished_runs:,} finished FlowRuns",
        "Requests",
        [
            Column("reads", "reads"),
            Column("run_reads", "reads of FlowRuns"),
            Column("cpu_s", "CPU, s", 1),
            _PEAK,
        ],
    ),
    "rest": _Scenario(
        scenarios.rest,
        "Operator, {schedulers:,} JobSchedulers at rest",
        "Requests per minute",
        [
            Column("cpu_s", "CPU per minute, s", 2),
            Column("requests", "requests per minute"),
            _PEAK,
            Column("runner_s", "runner's CPU per minute, s", 2),
            Column("broker_s", "broker's CPU per minute, s", 2),
        ],
    ),
}


def arguments(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    add(
        "--scenarios",
        nargs="+",
        choices=_SCENARIOS,
        default=list(_SCENARIOS),
        help="what to measure (default: all)",
    )
    add(
        "--python",
        default=sys.executable,
        help="the interpreter of the checkout to measure (default: this one)",
    )
    add(
        "--baseline",
        metavar="PYTHON",
        help="the interpreter of another checkout, which is measured in turns",
    )
    add("--items", type=int, default=1_000, help="items in the loop (default 1000)")
    add(
        "--parallelism",
        type=int,
        default=100,
        help="pods that run at a time in loop and quiet (default 100)",
    )
    add("--pod-seconds", type=float, default=2, help="run time of each pod of the loop (default 2)")
    add("--restart", action="store_true", help="restart the runner halfway through the loop")
    add("--workspace", action="store_true", help="give the loop a workspace")
    add(
        "--failing-percent",
        type=int,
        choices=range(101),
        metavar="N",
        default=0,
        help="items that fail (default 0)",
    )
    add("--attempts", type=int, default=1, help="attempts of each item that fails (default 1)")
    add("--result-from", action="store_true", help="read the result of each item from its log")
    # Watches and silent log streams are reopened about every five minutes, so the default includes
    # that cost.
    add(
        "--quiet-seconds",
        type=float,
        default=320,
        help="time for which quiet pods are measured (default 320)",
    )
    add(
        "--finished-runs",
        type=int,
        default=4_000,
        help="FlowRuns of the edited template (default 4000)",
    )
    add("--schedulers", type=int, default=1_000, help="JobSchedulers at rest (default 1000)")
    # The operator repeats its dry run of each pod every ten minutes.
    add(
        "--rest-seconds",
        type=float,
        default=600,
        help="time for which they are measured (default 600)",
    )
    parser.set_defaults(runs=1)


def run(options: argparse.Namespace) -> list[report.Result]:
    return [result for name in options.scenarios for result in _compare(name, options)]


def _compare(name: str, options: argparse.Namespace) -> list[report.Result]:
    scenario = _SCENARIOS[name]
    pythons = {"AnvilMQ": options.python} | (
        {"baseline": options.baseline} if options.baseline else {}
    )
    runs: dict[str, list[scenarios.Measurement]] = {version: [] for version in pythons}
    for version in harness.turns(name, list(pythons), options.runs):
        with (
            harness.temporary_directory(options.directory) as directory,
            installation.running(
                directory, pythons[version], options.items, options.parallelism
            ) as system,
        ):
            runs[version].append(scenario.measure(system, options))
    cases = {
        version: report.Case(version, [one.figures for one in own]) for version, own in runs.items()
    }
    ratios = report.baseline_ratios(cases["AnvilMQ"], cases.get("baseline"), _cpu_columns(scenario))
    title = scenario.title.format(
        **vars(options), with_workspace=", with a workspace" if options.workspace else ""
    )
    return [
        report.Result(NAME, title, scenario.columns, list(cases.values()), ratios),
        _breakdown(scenario, runs),
    ]


def _cpu_columns(scenario: _Scenario) -> list[Column]:
    return [column for column in scenario.columns if column.key.startswith("cpu_")]


def _breakdown(scenario: _Scenario, runs: dict[str, list[scenarios.Measurement]]) -> report.Result:
    """Tabulate the requests, with a row for each verb and resource, and a column for each
    version.
    """
    requests = sorted({request for own in runs.values() for one in own for request in one.requests})
    rows = [
        report.Case(
            request,
            [
                {version: one.requests.get(request, 0)}
                for version, own in runs.items()
                for one in own
            ],
        )
        for request in requests
    ]
    return report.Result(
        NAME, scenario.requests_title, [Column(version, version, 2) for version in runs], rows
    )
