"""Random histories of a scheduler, whose records must agree with a ledger of what its worker saw."""

import os
import random
from collections import Counter

import pytest

from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.jobs import DeleteJob, RetryJob
from anvilmq_broker.domain.messages.repairs import CancelRepair, Inclusion, RepairOptions, RepairScheduler
from anvilmq_broker.domain.messages.schedulers import SuspendScheduler, TriggerScheduler
from anvilmq_broker.domain.messages.tick_history import ListTicks
from anvilmq_broker.domain.state import CatchUp, Concurrency
from tests.support.bundles import complete, fail, new_job, policy
from tests.support.rules import rule
from tests.unit.conformance.scheduling import SECOND

SEEDS = int(os.environ.get("ANVILMQ_TEST_TICK_SEEDS", "4"))
COUNTED = ("unfinished", "completed", "failed", "cancelled", "skipped", "missed")


class History:
    def __init__(self, schedules, seed):
        self.schedules = schedules
        self.store = schedules.store
        self.random = random.Random(seed)
        self.outcomes = {}
        self.running = []
        self.finished = []

    def edit(self):
        self.schedules.define(
            job=new_job(policy=policy(max_attempts=1)),
            every_ms=self.random.choice([1, 2, 3]) * SECOND,
            concurrency_policy=self.random.choice([Concurrency.ALLOW, Concurrency.FORBID]),
            catch_up=self.random.choice([CatchUp.NONE, CatchUp.LATEST]),
        )

    def wait(self):
        self.schedules.after(SECOND)

    def go_down(self):
        self.schedules.down(self.random.randrange(9 * SECOND))

    def suspend(self):
        self.schedules.send(SuspendScheduler("s", self.random.random() < 0.4))

    def backfill(self):
        tick_ms = (self.store.now_ms // SECOND - self.random.randrange(12)) * SECOND
        self.schedules.send(TriggerScheduler("s", tick_at_ms=tick_ms))

    def retry(self):
        if self.finished:
            self.store.send(RetryJob(self.random.choice(self.finished)))

    def repair(self):
        options = RepairOptions(0, include=tuple(Inclusion), from_start=self.random.random() < 0.5, keep_going=True)
        self.schedules.send(self.random.choice([RepairScheduler("s", options)] * 3 + [CancelRepair("s")]))

    def finish(self):
        if not self.running:
            return
        delivery = self.running.pop(self.random.randrange(len(self.running)))
        run = JobRef(delivery.number, delivery.created_ms)
        outcome = self.random.choice(["completed", "failed", "cancelled"])
        if outcome == "cancelled":
            self.store.send(DeleteJob(run, force=True))
            if self.outcomes.get(delivery.tick_at_ms) == "completed":
                return
        else:
            self.store.settle(complete(delivery) if outcome == "completed" else fail(delivery))
            self.finished.append(run)
        self.outcomes[delivery.tick_at_ms] = outcome

    def check(self):
        self.running += self.store.claim(100)
        ledger = self.outcomes | {delivery.tick_at_ms: "unfinished" for delivery in self.running}
        page = self.store.query(ListTicks("s", limit=1_000, day_count=400))
        with_runs = [tick for tick in page.ticks if tick.run is not None]
        assert {tick.at_ms: tick.outcome.name.lower() for tick in with_runs} == ledger
        for later, earlier in zip(page.ticks, page.ticks[1:], strict=False):
            assert earlier.last_at_ms < later.at_ms
        counts = Counter()
        for tick in page.ticks:
            is_only_due = tick.run is None and tick.outcome.name == "UNFINISHED"
            if not is_only_due:
                counts[tick.outcome.name.lower()] += tick.count
        assert [sum(getattr(day, name) for day in page.days) for name in COUNTED] == [counts[name] for name in COUNTED]


@rule("6.15")
@pytest.mark.parametrize("seed", range(SEEDS))
def test_records_agree_with_the_ledger(schedules, seed):
    history = History(schedules, seed)
    history.edit()
    rare = [history.edit, history.go_down, history.suspend, history.backfill, history.retry, history.repair]
    for _ in range(60):
        history.random.choice([*rare, *[history.wait, history.finish] * 4])()
        history.check()
