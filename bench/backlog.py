"""Measures whether the database cost of starting and completing a job depends on the number of
waiting jobs.
"""

from __future__ import annotations

import argparse
import statistics
import time
from contextlib import ExitStack
from itertools import product

from anvilmq_broker.domain.messages.adding import AddJobs, NewJob
from anvilmq_broker.domain.messages.attempts import Settle, Settled
from anvilmq_broker.store import protocol
from bench import harness, report, steps, storage

NAME = "p6"
ABOUT = "claim + settle with 1,000 and with 1,000,000 jobs waiting"

_COLUMNS = [
    report.Column("us", "claim + settle CPU µs/job", 1),
    report.Column("ratio", "ratio to the first", 2),
    report.Column("steps", "VM steps/job", 1),
    report.Column("fill_s", "filled in s", 1),
    report.Column("file_mib", "file MiB"),
]


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--backlogs", type=int, nargs="+", default=[1_000, 1_000_000], help="jobs waiting"
    )
    parser.add_argument(
        "--groups",
        type=int,
        nargs="+",
        default=[0],
        help="groups that hold the jobs; at least --batch",
    )
    parser.add_argument("--batch", type=int, default=50, help="jobs per transaction (default 50)")
    parser.add_argument("--rounds", type=int, default=60, help="transactions measured (default 60)")
    parser.set_defaults(payload=100)


def run(options: argparse.Namespace) -> report.Result:
    with ExitStack() as stack:
        backlogs = [
            _Backlog(stack, options, *size) for size in product(options.backlogs, options.groups)
        ]
        for _ in range(options.runs):
            # Alternate after every transaction, so that changes in the machine's speed affect all
            # cases equally.
            rounds = [
                [_round(one.store, options, one.groups) for one in backlogs]
                for _ in range(options.rounds)
            ]
            costs = [
                statistics.median(times) / options.batch for times in zip(*rounds, strict=True)
            ]
            for backlog, us in zip(backlogs, costs, strict=True):
                backlog.case.runs.append(backlog.figures | {"us": us, "ratio": us / costs[0]})
    return report.Result(
        NAME, "Cost against the backlog", _COLUMNS, [backlog.case for backlog in backlogs]
    )


class _Backlog:
    """A store that is filled with waiting jobs."""

    def __init__(
        self, stack: ExitStack, options: argparse.Namespace, jobs: int, groups: int
    ) -> None:
        directory = stack.enter_context(harness.temporary_directory(options.directory))
        self.store = stack.enter_context(storage.fresh_store(directory))
        self.groups = groups
        self.case = report.Case(f"{jobs:,} waiting, {groups:,} groups", [])
        begun = time.perf_counter()
        _fill(self.store, jobs, b"x" * options.payload, groups)
        self.figures = {
            "fill_s": time.perf_counter() - begun,
            "steps": _steps(self.store, options) / options.batch,
            "file_mib": sum(path.stat().st_size for path in (directory / "data").rglob("*.db"))
            / 2**20,
        }


def _fill(store: protocol.Store, backlog: int, payload: bytes, groups: int) -> None:
    for first in range(0, backlog, 1_000):
        jobs = [
            NewJob(
                storage.QUEUE,
                "bench",
                payload,
                group_id=str(n % groups) if groups else "",
                **storage.standard_options(),
            )
            for n in range(first, min(first + 1_000, backlog))
        ]
        batch = store.begin(_now_ms())
        batch.apply([AddJobs(jobs)], protocol.no_slot)
        batch.commit()
        store.maintain(idle=False)


def _round(store: protocol.Store, options: argparse.Namespace, groups: int) -> float:
    """Start and complete a batch of jobs, then refill the queue.

    Return the CPU time in microseconds for starting and completing the jobs, excluding commits.
    """
    batch = store.begin(_now_ms())
    at = time.thread_time_ns()
    started = _claim(batch, options)
    claimed = time.thread_time_ns() - at
    batch.commit()
    batch = store.begin(_now_ms())
    at = time.thread_time_ns()
    _settle(batch, started)
    settled = time.thread_time_ns() - at
    batch.commit()
    _fill(store, options.batch, b"x" * options.payload, groups)
    store.maintain(idle=True)
    return (claimed + settled) / 1_000


def _steps(store: protocol.Store, options: argparse.Namespace) -> int:
    batch = store.begin(_now_ms())
    with steps.counted() as results:
        _settle(batch, _claim(batch, options))
    batch.commit()
    return results.total


def _claim(batch: protocol.Batch, options: argparse.Namespace) -> list[protocol.Started]:
    started = batch.claim(storage.QUEUE, [protocol.Slot("worker-1", handle=1)] * options.batch)
    assert len(started) == options.batch
    return started


def _settle(batch: protocol.Batch, started: list[protocol.Started]) -> None:
    [applied] = batch.apply([Settle(storage.completions(started))], protocol.no_slot)
    assert isinstance(applied.outcome, Settled)
    assert not applied.outcome.rejected


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
