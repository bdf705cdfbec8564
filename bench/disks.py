"""Compares AnvilMQ with BullMQ and GroupMQ on this machine's disk and on a simulated cloud volume,
in alternating turns.
"""

import argparse
import statistics
from collections.abc import Iterator
from pathlib import Path

from bench import harness, machine, peers, publish, report, slow_disk
from bench.peers import install
from bench.peers.systems import SYSTEMS, of_checkout
from bench.peers.workloads import COLUMNS, WORKLOADS

NAME = "disks"
ABOUT = "throughput and latency beside BullMQ on a fast disk and a slow one"

_SECONDS = {
    "bulk": 3,
    "single": 3,
    "flows": 3,
    "groups": 3,
    "group-backlog": 3,
    "web": 3,
    "sequential": 1,
    "latency": 1,
    "drain": 1,
    "prefetch-empty": 1,
    "drain-10ms": 1,
    "prefetch": 1,
}
"""The length of each workload's runs. Those that keep both cores busy vary the most."""
_ROWS = (
    ("Bulk adds of 100, jobs/s", "bulk", "rate"),
    ("64 concurrent adds, jobs/s", "single", "rate"),
    ("Flows of 20, jobs/s", "flows", "rate"),
    ("500 ordered groups beside GroupMQ, jobs/s", "groups", "rate"),
    ("The same with a backlog in every group", "group-backlog", "rate"),
    ("16 processes that wait for each add, jobs/s", "web", "rate"),
    ("The same, counting only the adds", "web", "add_rate"),
    ("The same, median wait for a worker in ms", "web", "p50_ms"),
    ("One add at a time, jobs/s", "sequential", "rate"),
    ("One job every 10 ms, median wait in ms", "latency", "p50_ms"),
    ("One worker slot, empty jobs/s", "drain", "rate"),
    ("The same with `prefetch: 32`", "prefetch-empty", "rate"),
    ("One worker slot, 10 ms jobs/s", "drain-10ms", "rate"),
    ("The same with `prefetch: 32`", "prefetch", "rate"),
)
"""The title, workload and measurement of each published row."""
_PUBLISHED_CASES = 3
HEADLINES = ("bulk", "single", "flows", "web", "sequential")
_README_INTRODUCTION = (
    "AnvilMQ flushes every commit to disk. These figures are for version {anvilmq} with the container image's database library on a local disk, with\n"
    "servers and clients sharing {cores} cores ({processor}). The ratios are to BullMQ, with each of two settings for Redis."
)
_Results = dict[tuple[str, bool], report.Result]
"""The results by workload, and by whether the disk was slow."""


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.set_defaults(runs=7)
    parser.add_argument(
        "--checkout", type=Path, help="also measure this other version, after its `make setup`"
    )
    publish.add_argument(parser)


def run(options: argparse.Namespace) -> list[report.Result]:
    publish.check_library(options)
    results: _Results = {}
    # The machine's speed drifts, so each workload runs on both disks before the next one starts.
    for name in _SECONDS:
        for is_slow in slow_disk.DISKS:
            with slow_disk.simulated(is_slow):
                results[name, is_slow] = _compare(name, is_slow, options)
    if options.publish:
        with harness.temporary_directory(options.directory) as directory:
            facts = machine.describe(directory) | {
                "flush": f"{machine.flush_us(directory) / 1e3:.1f}"
            }
        publish.replace_section(publish.README, NAME, _readme(results, facts))
        publish.replace_section(publish.PAGE, NAME, _page(results, facts, options.runs))
    return list(results.values())


def _compare(name: str, is_slow: bool, options: argparse.Namespace) -> report.Result:
    """Run a workload on AnvilMQ, on the peer with both settings, and on any other checkout."""
    load = WORKLOADS[name].load
    peer = "groupmq" if load.groups else "bullmq"
    library = "bullmq-layer" if load.concurrency == 1 else "python"
    systems = {key: SYSTEMS[key] for key in (library, f"{peer}-always", peer)}
    if options.checkout:
        systems["baseline"] = of_checkout(options.checkout.resolve(), library)
    overrides = {"jobs": None, "seconds": _SECONDS[name], "turns": True, "slow_disk": is_slow}
    return peers.compare(name, systems, argparse.Namespace(**vars(options) | overrides))


def _readme(results: _Results, facts: dict[str, str]) -> Iterator[str]:
    yield from ("", _README_INTRODUCTION.format_map(facts), "")
    headings = (f"Times BullMQ's rate (Redis flushes every {when})" for when in ("write", "second"))
    yield from (f"| Workload | AnvilMQ | {' | '.join(headings)} |", "|---|--:|--:|--:|")
    for title, name, key in _ROWS:
        if name in HEADLINES and key == "rate":
            ours, *others = results[name, False].cases[:_PUBLISHED_CASES]
            ratios = (f"{statistics.median(ours.ratios(other, key)):.1f}" for other in others)
            yield f"| {title} | {_median(ours, key)} | {' | '.join(ratios)} |"


def _page(results: _Results, facts: dict[str, str], runs: int) -> Iterator[str]:
    versions = install.versions("bullmq", "groupmq")
    yield from (
        "",
        f"These are {runs} alternating runs of AnvilMQ {facts['anvilmq']} with the image's libSQL library, on Python",
        f"{facts['python'].split()[0]}. The machine has {facts['cores']} cores ({facts['processor']}) and",
        f"{facts['file system']}, where a flush takes {facts['flush']} ms. The other versions are {versions}.",
    )
    for is_slow, disk in slow_disk.DISKS.items():
        yield from (
            "",
            f"| {disk} | AnvilMQ | ÷ Redis, always | ÷ Redis, every second |",
            "|---|--:|--:|--:|",
        )
        for title, name, key in _ROWS:
            ours, *others = results[name, is_slow].cases[:_PUBLISHED_CASES]
            ratios = (report.summarize(ours.ratios(other, key), 2) for other in others)
            yield f"| {title} | {_median(ours, key)} | {' | '.join(ratios)} |"


def _median(case: report.Case, key: str) -> str:
    return case.median(next(column for column in COLUMNS if column.key == key))
