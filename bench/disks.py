"""Compares AnvilMQ with BullMQ on this machine's disk and on a simulated cloud volume, in alternating turns."""

from __future__ import annotations

import argparse
import statistics
import sys
from collections.abc import Iterator
from pathlib import Path

from bench import harness, machine, peers, report, slow_disk
from bench.peers import install, publish
from bench.peers.systems import SYSTEMS
from bench.peers.workloads import COLUMNS

NAME = "disks"
ABOUT = "throughput and latency beside BullMQ on a fast disk and a slow one"

_ROOT = Path(__file__).resolve().parents[1]
_JOBS = {"bulk": 12_000, "single": 12_000, "web": 3_200, "sequential": 600, "latency": 200, "drain": 600}
_ROWS = (
    ("Bulk adds of 100, jobs/s", "bulk", "rate"),
    ("64 concurrent adds, jobs/s", "single", "rate"),
    ("16 processes that wait for each add, adds/s", "web", "add_rate"),
    ("The same, median wait for a worker in ms", "web", "p50_ms"),
    ("One add at a time, jobs/s", "sequential", "rate"),
    ("One job every 10 ms, median wait in ms", "latency", "p50_ms"),
    ("A backlog and one worker slot, jobs/s", "drain", "rate"),
)
"""The title, workload and measurement of each published row."""
_README_INTRODUCTION = (
    "AnvilMQ flushes every commit to disk. These figures are for the libSQL library in the container image, with servers\n"
    "and clients sharing {cores} cores. A `pip install` is slower for one add at a time. The slow disk is simulated by adding\n"
    "1.5 ms to every flush, as on a cloud volume. Each result is followed by its ratios to BullMQ that flushes every write,\n"
    "and to BullMQ that flushes once per second."
)
_Results = dict[tuple[str, bool], report.Result]
"""The results by workload, and by whether the disk was slow."""


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.set_defaults(runs=3)
    parser.add_argument("--jobs", type=int, help="jobs per turn (default: depends on the workload)")
    parser.add_argument("--publish", action="store_true", help="write the results to the README and the manual")


def run(options: argparse.Namespace) -> list[report.Result]:
    if options.publish and not machine.LIBSQL_LIBRARY.exists():
        sys.exit("error: the published figures describe the image's libSQL library; build it with `make libsql`")
    results: _Results = {}
    for is_slow in (False, True):
        with slow_disk.simulated(is_slow):
            for name, jobs in _JOBS.items():
                keys = ("bullmq-layer" if name == "drain" else "python", "bullmq-always", "bullmq")
                overrides = {"jobs": options.jobs or jobs, "turns": True, "slow_disk": is_slow}
                systems = {key: SYSTEMS[key] for key in keys}
                results[name, is_slow] = peers.compare(name, systems, argparse.Namespace(**vars(options) | overrides))
    if options.publish:
        with harness.temporary_directory(options.directory) as directory:
            facts = machine.describe(directory) | {"flush": f"{machine.flush_us(directory) / 1e3:.1f}"}
        publish.replace_section(_ROOT / "README.md", NAME, _readme(results, facts))
        publish.replace_section(publish.PAGE, NAME, _page(results, facts, options.runs))
    return list(results.values())


def _readme(results: _Results, facts: dict[str, str]) -> Iterator[str]:
    yield from ("", _README_INTRODUCTION.format_map(facts), "")
    yield from ("| Workload | Fast disk | ÷ BullMQ | Slow disk | ÷ BullMQ |", "|---|--:|--:|--:|--:|")
    for title, name, key in _ROWS:
        cells = [title]
        for is_slow in (False, True):
            ours, *others = results[name, is_slow].cases
            ratios = (f"{statistics.median(ours.ratios(other, key)):.2f}" for other in others)
            cells += [_median(ours, key), " / ".join(ratios)]
        yield f"| {' | '.join(cells)} |"


def _page(results: _Results, facts: dict[str, str], runs: int) -> Iterator[str]:
    versions = install.versions("bullmq")
    yield from (
        "",
        f"These are {runs} alternating turns of AnvilMQ {facts['anvilmq']} with the image's libSQL library, on Python",
        f"{facts['python'].split()[0]}. The machine has {facts['cores']} cores ({facts['processor']}) and",
        f"{facts['file system']}, where a flush takes {facts['flush']} ms. The other versions are {versions}.",
    )
    for is_slow in (False, True):
        yield from ("", f"### {'Slow' if is_slow else 'Fast'} disk", "")
        yield "| Workload | AnvilMQ | BullMQ, always | AnvilMQ ÷ it | BullMQ | AnvilMQ ÷ it |"
        yield "|---|--:|--:|--:|--:|--:|"
        for title, name, key in _ROWS:
            ours, *others = results[name, is_slow].cases
            cells = [title, _median(ours, key)]
            for other in others:
                cells += [_median(other, key), report.summarize(ours.ratios(other, key), 2)]
            yield f"| {' | '.join(cells)} |"


def _median(case: report.Case, key: str) -> str:
    digits = next(column.digits for column in COLUMNS if column.key == key)
    return f"{statistics.median(case.values(key)):,.{digits}f}"
