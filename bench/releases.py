"""Runs benchmarks in this checkout and in another one in turn, and prints each figure's ratio.

Each version runs its own code, so the ratios include its clients as well as its broker.
"""

import argparse
import shlex
import subprocess
import sys
from pathlib import Path
from typing import Final

from bench import disks, harness, report

NAME = "releases"
ABOUT = "any benchmark in this checkout and in another one, in alternating runs"

_ROOT: Final = Path(__file__).parents[1]
_OURS: Final = "this checkout"
_OTHER: Final = "the other checkout"
_LIBRARY: Final = "libSQL library"
_README_BENCHMARKS: Final = [
    f"peers --systems python --workloads {name}" for name in disks.HEADLINES
]


def arguments(parser: argparse.ArgumentParser) -> None:
    # Single runs vary so much that the median of seven pairs can be wrong by a quarter.
    parser.set_defaults(runs=16)
    parser.add_argument(
        "--checkout", type=Path, required=True, help="the other version, after its `make setup`"
    )
    parser.add_argument(
        "--benchmark",
        dest="benchmarks",
        action="append",
        metavar="'NAME [FLAGS]'",
        help="a benchmark to run; can be repeated (default: the workloads of the README's table)",
    )


def run(options: argparse.Namespace) -> list[report.Result]:
    other = options.checkout.resolve()
    other_python = other / ".venv" / "bin" / "python"
    if not other_python.exists():
        sys.exit(f"error: --checkout: {other_python} does not exist; run `make setup` in {other}")
    versions = {_OURS: (_ROOT, sys.executable), _OTHER: (other, str(other_python))}
    results = []
    for benchmark in options.benchmarks or _README_BENCHMARKS:
        runs: dict[str, list[report.Report]] = {name: [] for name in versions}
        for name in harness.turns(benchmark, list(versions), options.runs):
            runs[name].append(_run_once(*versions[name], benchmark, options))
            if runs[_OURS] and runs[_OTHER]:
                check_same_setup(runs[_OURS][0], runs[_OTHER][0])
        results += compare(runs[_OURS], runs[_OTHER])
    return results


def _run_once(
    checkout: Path, python: str, benchmark: str, options: argparse.Namespace
) -> report.Report:
    with harness.temporary_directory(options.directory) as directory:
        output = directory.resolve() / "report.json"
        command = [python, "-m", "bench", *shlex.split(benchmark), "--runs=1"]
        command += [f"--payload={options.payload}", f"--folder={output.parent}", f"--json={output}"]
        done = subprocess.run(command, cwd=checkout, capture_output=True, text=True, check=False)
        if done.returncode:
            sys.exit(f"error: `{benchmark}` failed in {checkout}:\n{done.stderr}")
        return report.load(output)


def check_same_setup(ours: report.Report, other: report.Report) -> None:
    """Exit if an interpreter or a database library, and not the code, could explain a ratio."""
    our_python, other_python = (one.machine["python"].split()[0] for one in (ours, other))
    if our_python != other_python:
        sys.exit(
            f"error: --checkout: it has Python {other_python}, but this checkout has {our_python}; "
            "run `make clean setup` in both with the same PYTHON"
        )
    if ours.machine.get(_LIBRARY) != other.machine.get(_LIBRARY):
        sys.exit(
            "error: --checkout: only one checkout has the libSQL library; run `make libsql` in both"
        )


def compare(ours: list[report.Report], others: list[report.Report]) -> list[report.Result]:
    """Put each case of the two versions side by side, with the ratios of their paired runs."""
    our_cases, other_cases = _merge(ours), _merge(others)
    results = []
    for result in ours[0].results:
        rows = []
        for case in result.cases:
            key = (result.title, case.name)
            rows.append(report.Case(f"{case.name}, {_OURS}", our_cases[key]))
            if key in other_cases:
                rows.append(report.Case(f"{case.name}, {_OTHER}", other_cases[key]))
                rows.append(
                    report.Case("ratio in %", _percentages(our_cases[key], other_cases[key]))
                )
        results.append(report.Result(result.name, result.title, result.columns, rows))
    return results


def _merge(reports: list[report.Report]) -> dict[tuple[str, str], list[dict[str, float]]]:
    """Collect the runs of each case, by the title of its table and its name."""
    runs: dict[tuple[str, str], list[dict[str, float]]] = {}
    for one in reports:
        for result in one.results:
            for case in result.cases:
                runs.setdefault((result.title, case.name), []).extend(case.runs)
    return runs


def _percentages(
    ours: list[dict[str, float]], others: list[dict[str, float]]
) -> list[dict[str, float]]:
    """Express each run's figures as percentages of the other version's, unless those are zero."""
    return [
        {key: 100 * value / other[key] for key, value in own.items() if other.get(key)}
        for own, other in zip(ours, others, strict=True)
    ]
