"""Helpers for testing schedulers against a store, without an engine."""

from collections.abc import Sequence
from typing import Any

from anvilmq_broker.domain.commands import Command
from anvilmq_broker.domain.messages.common import Done, JobRef
from anvilmq_broker.domain.messages.jobs import JobFilter, JobPage, JobRecord, ListJobs
from anvilmq_broker.domain.messages.owners import Owner
from anvilmq_broker.domain.messages.schedulers import (
    FireDue,
    GetScheduler,
    SchedulerFound,
    SchedulerRecord,
    SchedulerSpec,
    TriggeredScheduler,
    TriggerScheduler,
    UpsertedScheduler,
    UpsertScheduler,
)
from anvilmq_broker.store import protocol
from tests.support import bundles
from tests.support.store_driver import StoreDriver

SECOND = 1_000
MINUTE = 60 * SECOND
HOUR = 60 * MINUTE
DAY = 24 * HOUR


def spec(**fields: Any) -> SchedulerSpec:
    """Build a spec that ticks every second by default."""
    timing = {} if "cron" in fields else {"every_ms": SECOND}
    return SchedulerSpec(**{"job": bundles.new_job(), **timing, **fields})


def owner(uid: str = "u1", generation: int = 1, **fields: Any) -> Owner:
    return Owner(
        **{
            "kind": "JobScheduler",
            "namespace": "team",
            "name": "nightly",
            "uid": uid,
            "generation": generation,
            **fields,
        }
    )


class Schedules:
    """Sends scheduler commands to a store and tracks their timers as the engine would."""

    def __init__(self, store: StoreDriver) -> None:
        self.store = store
        self.serving_since_ms = store.now_ms
        self.due: dict[str, int | None] = {}

    def send(self, command: Command, idle: Sequence[protocol.Slot] = ()) -> Any:
        """Execute a command, update the timers from its effects, and return its outcome."""
        outcome = self.store.send(command, idle)
        self.due |= {
            effect.uid: effect.due_ms
            for effect in self.store.effects
            if isinstance(effect, protocol.Ticks)
        }
        return outcome

    def upsert(self, name: str = "s", of: Owner | None = None, **fields: Any) -> UpsertedScheduler:
        adopt, dry_run = fields.pop("adopt", False), fields.pop("dry_run", False)
        outcome = self.send(UpsertScheduler(name, spec(**fields), of, dry_run, adopt))
        assert isinstance(outcome, UpsertedScheduler), outcome
        return outcome

    def define(self, name: str = "s", **fields: Any) -> SchedulerRecord:
        """Create or update a scheduler and return its record."""
        return self.upsert(name, **fields).scheduler

    def get(self, name: str = "s") -> SchedulerRecord:
        result = self.store.query(GetScheduler(name))
        assert isinstance(result, SchedulerFound), result
        return result.scheduler

    def trigger(self, name: str = "s", run_key: str = "") -> JobRef:
        outcome = self.send(TriggerScheduler(name, run_key))
        assert isinstance(outcome, TriggeredScheduler), outcome
        assert outcome.run is not None
        return outcome.run

    def fire(self, *uids: str, idle: Sequence[protocol.Slot] = ()) -> list[protocol.Effect]:
        """Fire schedulers until none is due, and return the effects. If `uids` is given, fire only
        those, once.
        """
        effects: list[protocol.Effect] = []
        iterations = 0
        while due := list(uids) or [
            uid for uid, at in self.due.items() if at is not None and at <= self.store.now_ms
        ]:
            assert self.send(FireDue(due, self.serving_since_ms), idle) == Done()
            effects += self.store.effects
            iterations += 1
            assert iterations < 100, "the schedulers are not advancing"
            if uids:
                break
        return effects

    def after(self, by_ms: int, step_ms: int = SECOND) -> None:
        """Advance the clock, firing due schedulers every `step_ms`."""
        until = self.store.now_ms + by_ms
        while self.store.now_ms < until:
            self.store.clock.advance(min(step_ms, until - self.store.now_ms))
            self.fire()

    def down(self, for_ms: int) -> None:
        """Simulate downtime, then reopen the store and fire the due schedulers."""
        self.store.clock.advance(for_ms)
        opening = self.store.reopen()
        self.serving_since_ms = self.store.now_ms
        self.due = {effect.uid: effect.due_ms for effect in opening.ticks}
        self.fire()

    def runs(self, name: str = "s") -> list[JobRecord]:
        """Return the jobs that a scheduler created, oldest first."""
        criteria = JobFilter(scheduler=name)
        page = self.store.query(ListJobs(criteria, limit=1_000, oldest_first=True))
        assert isinstance(page, JobPage)
        assert page.next is None
        return page.jobs

    def ticks(self, name: str = "s") -> list[int]:
        """Return the scheduled time of each run in Unix milliseconds."""
        return [run.tick_at_ms for run in self.runs(name)]
