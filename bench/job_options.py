"""Measures how a job's options affect the CPU time that the store needs to add, claim and complete it.

The workloads take turns after every transaction, so a change in the machine's speed affects them equally. In the
"direct" case, workers are idle when jobs are added. On PostgreSQL, the figures exclude the server's CPU time.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import msgspec

from anvilmq_broker.domain.messages.adding import AddJobs, NewJob, PolicyPatch
from anvilmq_broker.domain.messages.attempts import Settle, Settlement
from anvilmq_broker.domain.messages.flows import AddFlows, NewNode
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import protocol
from anvilmq_broker.store.db.postgres.database import PostgresDatabase
from anvilmq_broker.store.store import SqlStore
from bench import harness, messages, report, storage
from tests.support import postgres

NAME = "options"
ABOUT = "the store's CPU time per job, for different job options"

_COLUMNS = [report.Column("cpu_us", "CPU µs/job", 1), report.Column("ratio", "÷ no options", 2)]
_PARENTS = "parents"
_FLOW_SIZE = 16
_WORKERS = 4
_OPTIONS: dict[str, Callable[[int], dict[str, Any]]] = {
    "no options": lambda _: {},
    "max_attempts": lambda _: {"policy": PolicyPatch(messages.MAX_ATTEMPTS)},
    "max_attempts and trace header": lambda _: storage.standard_options(),
    "idempotency key": lambda number: {"key": f"key-{number}", "digest": bytes(32)},
    "group": lambda number: {"group_id": f"group-{number}"},
    "flow": lambda _: {},
    "unique expiry": lambda number: {"expires_after_ms": 3_600_000 + number},
}


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--batch", type=int, default=64, help="jobs per transaction (default 64)")
    parser.add_argument("--transactions", type=int, default=50, help="transactions per run (default 50)")
    parser.add_argument("--postgres", action="store_true", help="use a temporary PostgreSQL server instead of libSQL")


def run(options: argparse.Namespace) -> report.Result:
    cases: list[report.Case] = []
    for way in ("direct", "queued"):
        runs = [_run_once(options, direct=way == "direct") for _ in range(options.runs)]
        cases += [report.Case(f"{name}, {way}", [figures[name] for figures in runs]) for name in _OPTIONS]
    return report.Result(NAME, "Store: CPU time to add, claim and complete a job", _COLUMNS, cases)


def _run_once(options: argparse.Namespace, *, direct: bool) -> dict[str, dict[str, float]]:
    with ExitStack() as stack:
        workloads = [Workload(stack.enter_context(open_store(options)), name, options, direct) for name in _OPTIONS]
        for workload in workloads:
            # Create the queues and prepare the statements.
            for _ in range(3):
                workload.step()
        spent = [[workload.step() for workload in workloads] for _ in range(options.transactions)]
        for workload in workloads:
            workload.check()
    cpu_us = [sum(steps) / options.transactions / options.batch / 1_000 for steps in zip(*spent, strict=True)]
    return {name: {"cpu_us": used, "ratio": used / cpu_us[0]} for name, used in zip(_OPTIONS, cpu_us, strict=True)}


@contextmanager
def open_store(options: argparse.Namespace) -> Iterator[protocol.Store]:
    if not options.postgres:
        with harness.temporary_directory(options.directory) as directory, storage.fresh_store(directory) as store:
            yield store
        return
    with postgres.server().schema() as url:
        store = SqlStore(PostgresDatabase(url), rng=storage.RandomSource())
        store.start()
        try:
            yield store
        finally:
            store.stop()


class Workload:
    """Adds, claims and completes jobs of one kind."""

    def __init__(self, store: protocol.Store, name: str, options: argparse.Namespace, direct: bool) -> None:
        self._store, self._name, self._direct = store, name, direct
        self._batch, self._payload = options.batch, b"x" * options.payload
        self._slots = [protocol.Slot(f"worker-{n % _WORKERS}", handle=1) for n in range(2 * self._batch)]
        self._held: list[Settlement] = []
        self._added = 0
        self._now_ms = time.time_ns() // 1_000_000

    def step(self, *, add: bool = True) -> int:
        """Complete the running jobs and start the next ones in one transaction. Return its CPU time in nanoseconds."""
        commands = [*([Settle(self._held)] if self._held else []), *([self._next_add()] if add else [])]
        idle = iter(self._slots if self._direct else ())
        self._now_ms += 1
        begun = time.thread_time_ns()
        batch = self._store.begin(self._now_ms)
        applied = batch.apply(commands, lambda _: next(idle, None))
        started = batch.claim(storage.QUEUE, self._slots) + batch.claim(_PARENTS, self._slots)
        batch.commit()
        self._store.maintain(idle=False)
        spent = time.thread_time_ns() - begun
        started += [effect for one in applied for effect in one.effects if isinstance(effect, protocol.Started)]
        self._held = storage.completions(started)
        return spent

    def check(self) -> None:
        """Finish the remaining jobs, and check that every job has completed."""
        while self._held:
            self.step(add=False)
        assert sum(n for (_, state), n in self._store.counts().items() if state == State.COMPLETED) == self._added

    def _next_add(self) -> AddJobs | AddFlows:
        numbers = range(self._added, self._added + self._batch)
        self._added = numbers.stop
        jobs = [NewJob(storage.QUEUE, "bench", self._payload, **_OPTIONS[self._name](n)) for n in numbers]
        command: AddJobs | AddFlows = AddJobs(jobs)
        if self._name == "flow":
            root = NewNode(NewJob(_PARENTS, "bench", self._payload))
            leaves = [NewNode(job, 0, str(index)) for index, job in enumerate(jobs)]
            command = AddFlows([[root, *leaves[at + 1 : at + _FLOW_SIZE]] for at in range(0, len(jobs), _FLOW_SIZE)])
        # The engine decodes each command, so equal values are separate objects.
        return msgspec.msgpack.decode(msgspec.msgpack.encode(command), type=type(command))
