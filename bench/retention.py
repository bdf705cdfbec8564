"""Measures what retention costs for each job that it removes, beside jobs that are kept for
unfinished runs.

The kept jobs are the items of loops whose runs wait for an approval. They are in the same queue as
the removed jobs.
"""

import argparse
import json
import time
from typing import Any

from anvilmq_broker.domain.commands import Command
from anvilmq_broker.domain.flows import graph
from anvilmq_broker.domain.messages.adding import AddJobs, NewJob
from anvilmq_broker.domain.messages.attempts import Settle
from anvilmq_broker.domain.messages.flows import AddFlows, NewNode
from anvilmq_broker.domain.messages.graphs import StepKind, StepOptions
from anvilmq_broker.domain.messages.long_calls import RunDeferred
from anvilmq_broker.domain.messages.maintenance import Prune
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import protocol
from anvilmq_broker.store.store import SqlStore
from bench import harness, report, storage

NAME = "retention"
ABOUT = "retention's cost per removed job, with and without jobs that are kept for unfinished runs"

_DAY_MS = 86_400_000
_ITEMS_PER_RUN = 500
_JOBS_PER_ROUND = 5_000
_ROUNDS = 4
_COLUMNS = [
    report.Column("cpu_us", "CPU µs/removed job", 1),
    report.Column("keep_us", "CPU µs/kept job, once", 1),
]


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--kept", type=int, nargs="+", default=[0, 100_000], help="jobs kept for unfinished runs"
    )


def run(options: argparse.Namespace) -> report.Result:
    cases = [
        report.Case(f"{kept:,} kept", [_run_once(options, kept) for _ in range(options.runs)])
        for kept in options.kept
    ]
    return report.Result(NAME, "Retention beside unfinished runs", _COLUMNS, cases)


def _run_once(options: argparse.Namespace, kept: int) -> dict[str, float]:
    runs = kept // _ITEMS_PER_RUN
    with (
        harness.temporary_directory(options.directory) as directory,
        storage.fresh_store(directory) as store,
    ):
        driver = _Driver(store)
        for _ in range(runs):
            driver.send(AddFlows([_waiting_run()]))
            driver.complete_all()
        keep_ns = driver.prune_two_days_later()
        spent_ns = 0
        for _ in range(_ROUNDS):
            for _ in range(_JOBS_PER_ROUND // _ITEMS_PER_RUN):
                driver.send(AddJobs([NewJob(storage.QUEUE, "plain", b"{}")] * _ITEMS_PER_RUN))
                driver.complete_all()
            spent_ns += driver.prune_two_days_later()
        completed = store.counts().get((storage.QUEUE, State.COMPLETED), 0)
    assert completed == runs * (_ITEMS_PER_RUN + 1), "only the loops and their items must remain"
    return {
        "cpu_us": spent_ns / (_ROUNDS * _JOBS_PER_ROUND) / 1_000,
        "keep_us": keep_ns / kept / 1_000 if kept else 0,
    }


def _waiting_run() -> list[NewNode]:
    items = json.dumps(list(range(_ITEMS_PER_RUN))).encode()
    steps = {
        "load": StepOptions(StepKind.FOR_EACH, for_each=items),
        "approve": StepOptions(StepKind.SIGNAL, depends_on=("load",)),
    }
    nodes = [NewNode(NewJob(storage.QUEUE, "run", b""), step=StepOptions(StepKind.ROOT))]
    nodes += [
        NewNode(NewJob(storage.QUEUE, name, b"{}"), 0, name, step=step)
        for name, step in steps.items()
    ]
    return [graph.compile_step(node, {}) for node in nodes]


class _Driver:
    """Runs commands on a store, with a clock of its own."""

    def __init__(self, store: SqlStore) -> None:
        self._store = store
        self._now_ms = time.time_ns() // 1_000_000

    def send(self, command: Command) -> Any:
        batch = self._store.begin(self._now_ms)
        [applied] = batch.apply([command], protocol.no_slot)
        batch.commit()
        self._store.maintain(idle=False)
        return applied.outcome

    def complete_all(self) -> None:
        while True:
            while self._store.has_deferred_work():
                self.send(RunDeferred())
            batch = self._store.begin(self._now_ms)
            started = batch.claim(
                storage.QUEUE, [protocol.Slot("worker-1", handle=1)] * _ITEMS_PER_RUN
            )
            batch.commit()
            if not started:
                return
            self.send(Settle(storage.completions(started)))

    def prune_two_days_later(self) -> int:
        """Run pruning passes until none has work left, and return their CPU time in nanoseconds."""
        self._now_ms += 2 * _DAY_MS
        begun = time.thread_time_ns()
        while self.send(Prune(200)).more:
            pass
        return time.thread_time_ns() - begun
