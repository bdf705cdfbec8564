"""Measures the cost to add, claim and settle a job in the libSQL store, with full durability and no
network.

Each transaction settles the previous batch and starts a new one. In the "direct" case, a worker is
idle and each job is written as active. In the "queued" case, jobs are claimed from the ready queue.
"""

import argparse
import time
from pathlib import Path

from anvilmq_broker.domain.messages.adding import AddJobs, NewJob
from anvilmq_broker.domain.messages.attempts import Settle, Settled, Settlement
from anvilmq_broker.store import protocol
from anvilmq_broker.store.store import SqlStore
from bench import harness, machine, raw_sql, report, storage

NAME = "store"
ABOUT = "the store's cost per job, compared with raw SQL"

_COLUMNS = [
    report.Column("us", "µs/job", 1),
    report.Column("cpu_us", "CPU µs/job", 1),
    report.Column("settle_us", "settle", 1),
    report.Column("add_us", "add", 1),
    report.Column("claim_us", "claim", 1),
    report.Column("commit_us", "commit", 1),
    report.Column("raw_us", "raw SQL µs/job", 1),
    report.Column("share", "share of the limit", 2),
    report.Column("flush_us", "flush µs", 0),
]


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--batches", type=int, nargs="+", default=[1, 50, 200], help="jobs per transaction"
    )
    parser.add_argument(
        "--jobs", type=int, default=0, help="jobs per run (default: depends on the batch size)"
    )


def run(options: argparse.Namespace) -> report.Result:
    cases = []
    for batch in options.batches:
        for way in ("direct", "queued"):
            runs = [_run_once(options, batch, direct=way == "direct") for _ in range(options.runs)]
            cases.append(report.Case(f"batch {batch}, {way}", runs))
    return report.Result(NAME, "Store: add + claim + settle of a job", _COLUMNS, cases)


def _run_once(options: argparse.Namespace, batch: int, *, direct: bool) -> dict[str, float]:
    jobs = options.jobs or {1: 1_500}.get(batch, 10_000 if batch < 100 else 20_000)
    payload = b"x" * options.payload
    with harness.temporary_directory(options.directory) as directory:
        flush = machine.flush_us(directory)
        figures = measure(directory, jobs, batch, payload, direct=direct)
        limit = raw_sql.measure(directory, jobs, batch, payload)
    return figures | {
        "raw_us": limit["us"],
        "share": limit["us"] / figures["us"],
        "flush_us": flush,
    }


def measure(
    directory: Path, jobs: int, batch: int, payload: bytes, *, direct: bool
) -> dict[str, float]:
    with storage.fresh_store(directory) as store:
        steady = _Steady(store, batch, payload, direct=direct)
        steady.step(add=True)  # Create the queue and warm the caches.
        steady.reset()
        begun, cpu = time.perf_counter_ns(), time.thread_time_ns()
        for _ in range(0, jobs, batch):
            steady.step(add=True)
        taken, cpu_taken = time.perf_counter_ns() - begun, time.thread_time_ns() - cpu
        figures = {part: spent / steady.settled / 1_000 for part, spent in steady.spent.items()}
        done = steady.settled
        steady.step(add=False)
        counts = store.counts()
    assert {state: n for (_, state), n in counts.items() if n} == {5: done + batch}, counts
    return figures | {"us": taken / done / 1_000, "cpu_us": cpu_taken / done / 1_000}


class _Steady:
    """A minimal version of the broker's main loop that times each stage of a transaction."""

    def __init__(self, store: SqlStore, batch: int, payload: bytes, *, direct: bool) -> None:
        self._store = store
        self._jobs = [
            NewJob(storage.QUEUE, "bench", payload, **storage.standard_options())
            for _ in range(batch)
        ]
        self._slots = [protocol.Slot("worker-1", handle=1)] * batch
        self._direct = direct
        self._held: list[Settlement] = []
        self._now_ms = time.time_ns() // 1_000_000
        self.reset()

    def reset(self) -> None:
        self.spent = dict.fromkeys(("settle_us", "add_us", "claim_us", "commit_us"), 0)
        self.settled = 0

    def step(self, *, add: bool) -> None:
        self._now_ms += 1
        clock = time.perf_counter_ns
        at = clock()
        batch = self._store.begin(self._now_ms)
        if self._held:
            [applied] = batch.apply([Settle(self._held)], protocol.no_slot)
            assert isinstance(applied.outcome, Settled)
            assert not applied.outcome.rejected
            self.settled += len(self._held)
            self._held = []
        at = self._spend("settle_us", at)
        started: list[protocol.Started] = []
        if add:
            [applied] = batch.apply(
                [AddJobs(self._jobs)], self._take_slot if self._direct else protocol.no_slot
            )
            started = [effect for effect in applied.effects if isinstance(effect, protocol.Started)]
        at = self._spend("add_us", at)
        if add and not self._direct:
            started = batch.claim(storage.QUEUE, self._slots)
        at = self._spend("claim_us", at)
        batch.commit()
        self._store.maintain(idle=False)
        self._spend("commit_us", at)
        assert len(started) == (len(self._jobs) if add else 0)
        self._held = storage.completions(started)

    def _take_slot(self, queue: str) -> protocol.Slot:
        return self._slots[0]

    def _spend(self, part: str, since: int) -> int:
        now = time.perf_counter_ns()
        self.spent[part] += now - since
        return now
