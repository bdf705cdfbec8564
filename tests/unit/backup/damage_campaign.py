"""Damages a database at random, then salvages, restores and runs it, and compares the result with
an undamaged run.
"""

import hashlib
import json
import random
import shutil
from collections import defaultdict
from contextlib import closing

from anvilmq_broker.backup.errors import BackupError
from anvilmq_broker.backup.restore import restore
from anvilmq_broker.backup.salvage import salvage
from anvilmq_broker.backup.verify import verify
from anvilmq_broker.domain.messages.schedulers import FlowTarget, SchedulerSpec, UpsertScheduler
from anvilmq_broker.domain.messages.templates import RunTemplate
from anvilmq_broker.store.db.libsql import volume
from tests.support import durable, graphs
from tests.support.bundles import QUEUE, complete, fail, new_job
from tests.support.clock import FakeClock
from tests.support.graphs import step
from tests.support.rng import SeededRandom
from tests.support.store_driver import StoreDriver, file_store
from tests.support.trees import add_flow, node

PAGE_BYTES, SECTOR_BYTES, HOUR_MS = 4096, 512, 3_600_000
KINDS = ("page", "adjacent pages", "sector", "end")
KEYED = [
    new_job(name="invoice", key=f"invoice-{number}", data=b'{"invoice": %d}' % number)
    for number in range(60)
]


def open_store(data_dir, clock):
    return StoreDriver(
        lambda: file_store(data_dir, rng=SeededRandom(), durability="relaxed"), clock
    )


def value(label, size=40):
    return json.dumps({"label": label, "text": "x" * size}).encode()


def create_mixed_work(data_dir):
    """Store finished, running, suspended and waiting work of every kind."""
    store = open_store(data_dir, FakeClock())
    release = (
        step("build", data={"target": "all"}),
        step("test", "build", data="$(item)", for_each=[1, 2]),
        step("approve", "test", signal=0),
        step("publish", "approve", data="$(steps.build.result)"),
        step("roll_back", "publish", run_if="failed"),
    )
    graphs.store_template(store, "release", *release)
    store.send(
        UpsertScheduler("nightly", SchedulerSpec(every_ms=24 * HOUR_MS, flow=FlowTarget("release")))
    )
    for number in range(6):
        store.send(RunTemplate("release"))
        store.settle(complete(store.start(), value(number, 900 * number)))
        store.settle(*(complete(item, value("item")) for item in store.claim(2)))
    for number in range(8):
        store.add_one(name="order", data=value(number))
        order = store.start()
        for name in ("reserve", "price"):
            durable.save(store, order, name, value(name, 400))
        durable.call(store, order, node("charge", data=value(number), delay_ms=HOUR_MS))
        store.settle(durable.suspend(order, durable.for_call("charge")))
    store.add(*(new_job(name="report", data=value(number)) for number in range(24)))
    for number, report in enumerate(store.claim(24)[:20]):
        store.settle(
            complete(report, value(number, 300)) if number % 4 else fail(report, non_retryable=True)
        )
    for number in range(6):
        add_flow(store, node("sum", node("left", node("leaf"), data=value(number)), node("right")))
        graphs.add_graph(
            store, step("first"), step("second", "first", data="$(steps.first.result)")
        )
    store.add(
        *(
            new_job(name="post", group_id=f"account-{number % 6}", data=value(number))
            for number in range(30)
        )
    )
    store.add(
        *(
            new_job(name="upload", data=value(number, 3_000 * number), delay_ms=60_000)
            for number in range(5)
        )
    )
    store.add(*KEYED)
    store.store.stop()


def damage(database, kind, rng):
    data = bytearray(database.read_bytes())
    if kind == "end":
        del data[-rng.choice([rng.randrange(1, PAGE_BYTES), PAGE_BYTES * rng.randint(1, 6)]) :]
    else:
        unit = SECTOR_BYTES if kind == "sector" else PAGE_BYTES
        size = unit * (rng.randint(2, 4) if kind == "adjacent pages" else 1)
        start = rng.randrange(0, len(data) - size + 1, unit)
        data[start : start + size] = rng.choice([bytes, rng.randbytes])(size)
    database.write_bytes(data)


def run_to_the_end(store):
    """Run every job. Return what each one received, its order in its group, and how it ended."""
    stored = {number for (number,) in store.store.database.execute("SELECT id FROM jobs")}
    outcomes, groups = defaultdict(list), defaultdict(list)
    for _ in range(2):
        while running := store.claim(500, QUEUE):
            for job in running:
                assert job.name not in ("publish", "roll_back"), "a step ran without its approval"
                steps = sorted((saved.name, saved.value) for saved in job.checkpoints or ())
                groups[job.group_id].append(job.number)
                outcomes[job.number] += (
                    job.name,
                    job.data,
                    steps,
                    job.group_id and tuple(groups[job.group_id]),
                )
            store.settle(
                *(complete(job, value(hashlib.sha256(job.data).hexdigest())) for job in running)
            )
            graphs.run_deferred_work(store)
        store.clock.advance(HOUR_MS)
    endings = """SELECT id, name, state, finish_reason, b.data, r.data FROM jobs
        JOIN job_bodies AS b ON b.job_id = id LEFT JOIN results AS r ON r.job_id = id"""
    for number, *ending in store.store.database.execute(endings):
        outcomes[number] += ending
    return stored, dict(outcomes)


def recover(data_dir, directory):
    """Return the report, the numbers of the saved jobs, their outcomes, and the keyed jobs that
    exist after a new add.
    """
    clock = FakeClock()
    report = salvage(
        data_dir, str(directory / "backups"), now_ms=clock.wall_ms(), rng=SeededRandom()
    )
    restore(report.source, directory / "new", now_ms=clock.wall_ms(), rng=SeededRandom())
    store = open_store(directory / "new", clock)
    with closing(store.store.database):
        saved, outcomes = run_to_the_end(store)
        existing = (
            [store.exists(job) for job in store.add(*KEYED)]
            if "receipts" not in report.damaged_tables
            else []
        )
    return report, saved, outcomes, existing


class Campaign:
    """Runs seeded trials on copies of one database."""

    def __init__(self, directory):
        self.original, self.directory = directory / "original", directory / "trial"
        create_mixed_work(self.original)
        report, self.jobs, self.outcomes, _ = recover(self.original, directory / "undamaged")
        assert (report.lost_jobs, report.warnings, report.damaged_tables) == ([], [], [])

    def trial(self, seed):
        """Return the kind of damage and the verdict. Fail if the report hides a change that could
        be detected.
        """
        shutil.rmtree(self.directory, ignore_errors=True)
        data_dir, kind = (
            shutil.copytree(self.original, self.directory / "data"),
            KINDS[seed % len(KINDS)],
        )
        damage(data_dir / volume.DATABASE, kind, random.Random(seed))
        try:
            report, saved, outcomes, existing = recover(data_dir, self.directory)
        except BackupError as error:
            if "too damaged to salvage" not in str(error):
                raise
            return kind, "refused"
        assert all(existing), "a key still names a job that is lost"
        if "More jobs may be missing than are listed." not in report.warnings:
            assert len(report.lost_jobs) == len(self.jobs - saved)
        steps = [
            job
            for job in report.lost_jobs
            if job.name in ("publish", "roll_back", "second", "left", "charge")
        ]
        assert all(job.in_flow for job in steps)
        if outcomes == self.outcomes:
            return kind, "unchanged"
        if outcomes.items() <= self.outcomes.items() and len(report.lost_jobs) == len(
            self.jobs - saved
        ):
            return kind, "loss listed"
        if report.warnings:
            return kind, "warned"
        verify(str(data_dir))
        return kind, "undetectable"
