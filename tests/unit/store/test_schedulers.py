"""A faulty scheduler does not affect the others, and ticks are written in bulk."""

from typing import Any

import pytest

from anvilmq_broker.domain.messages.schedulers import (
    DeleteScheduler,
    FireDue,
    GetScheduler,
    ListSchedulers,
    SchedulerFound,
    SchedulerRecord,
    SchedulerSpec,
    TriggerScheduler,
    UpsertScheduler,
)
from anvilmq_broker.store import protocol
from anvilmq_broker.store.db.sqlite.connection import Connection
from anvilmq_broker.store.db.sqlite.database import SqliteDatabase
from anvilmq_broker.store.handlers.schedulers.runs import MAX_PASSES
from tests.support import bundles
from tests.support.bundles import new_job
from tests.support.clock import START_MS
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver

SECOND = 1_000
INVALID_PRIORITY = 2_097_152


def define(store: StoreDriver, name: str, **fields: Any) -> str:
    """Create a scheduler that fires every second, and return its UID."""
    spec = SchedulerSpec(**{"every_ms": SECOND, "job": new_job(), **fields})
    return str(store.send(UpsertScheduler(name, spec)).scheduler.uid)


def get(store: StoreDriver, name: str) -> SchedulerRecord:
    result = store.query(GetScheduler(name))
    assert isinstance(result, SchedulerFound), result
    return result.scheduler


def connection(store: StoreDriver) -> Connection:
    return store.store.database.connection


@rule("6.4")
@pytest.mark.parametrize("blob", ["x''", "x'c1'", "x'90'", "x'91a3'"])
def test_undecodable_spec_stops_only_its_scheduler(store: StoreDriver, blob: str) -> None:
    bad, good = define(store, "bad"), define(store, "good")
    connection(store).execute(f"UPDATE scheduler_specs SET spec = {blob} WHERE name = 'bad'")
    opening = store.reopen()
    assert [item.due_ms for item in opening.ticks] == [START_MS + SECOND] * 2
    store.clock.advance(SECOND)
    store.send(FireDue([bad, good], START_MS))
    effects_seen = {item.uid: item for item in store.effects if isinstance(item, protocol.Ticks)}
    assert effects_seen[bad].due_ms is None
    assert effects_seen[good].due_ms == START_MS + 2 * SECOND
    assert (get(store, "good").run_count, get(store, "bad").run_count) == (1, 0)
    assert get(store, "bad").problem_reason == "SCHEDULE_INVALID"
    assert len(store.query(ListSchedulers()).schedulers) == 2
    assert isinstance(store.send(TriggerScheduler("bad")).reason, str)
    define(store, "bad")
    assert (get(store, "bad").problem_reason, get(store, "bad").next_tick_at_ms) == (
        "",
        START_MS + 2 * SECOND,
    )


@rule("6.4")
def test_constraint_violation_skips_only_that_scheduler(store: StoreDriver) -> None:
    uids = [
        define(store, "a"),
        define(store, "bad", job=new_job(priority=INVALID_PRIORITY)),
        define(store, "b"),
    ]
    store.clock.advance(2 * SECOND)
    store.batch(FireDue(uids, START_MS), idle=bundles.slots(3))
    assert [get(store, name).run_count for name in ("a", "bad", "b")] == [2, 0, 2]
    bad = get(store, "bad")
    assert (bad.skipped_count, bad.problem_reason, bad.next_tick_at_ms) == (
        2,
        "INVALID_FIELD",
        START_MS + 3 * SECOND,
    )
    assert "jobs_priority_range" in bad.problem_message
    effects_seen = {
        item.uid: item.due_ms for item in store.effects if isinstance(item, protocol.Ticks)
    }
    assert effects_seen == dict.fromkeys(uids, START_MS + 3 * SECOND)
    assert len([item for item in store.effects if isinstance(item, protocol.Started)]) == 3
    assert store.store.violations() == []
    assert store.send(TriggerScheduler("bad")).reason == "INVALID_FIELD"


@rule("6.2")
def test_two_hundred_ticks_cost_as_many_statements_as_two(
    store: StoreDriver, monkeypatch: pytest.MonkeyPatch
) -> None:
    uids = [define(store, f"s{n}", concurrency_policy=1 + n % 2) for n in range(200)]
    names: list[str] = []
    for method in ("run", "run_rows", "insert"):
        original = getattr(SqliteDatabase, method)

        def recorder(self: SqliteDatabase, name: str, *args: Any, original: Any = original) -> Any:
            names.append(name)
            return original(self, name, *args)

        monkeypatch.setattr(SqliteDatabase, method, recorder)
    store.clock.advance(SECOND)
    store.send(FireDue(uids[:2], START_MS))
    few, names[:] = list(names), []
    store.send(FireDue(uids[2:], START_MS))
    assert [name for name in names if name != "insert_queue"] == [
        name for name in few if name != "insert_queue"
    ]


@rule("6.6")
def test_replacing_runs_takes_linear_work(
    store: StoreDriver, monkeypatch: pytest.MonkeyPatch
) -> None:
    counted: list[int] = []
    run, cost = SqliteDatabase.run_each, dict[int, int]()

    def recorder(self: SqliteDatabase, name: str, *args: Any, **options: Any) -> Any:
        counted.append(len(args[0]))
        return run(self, name, *args, **options)

    monkeypatch.setattr(SqliteDatabase, "run_each", recorder)
    uid = define(store, "often", concurrency_policy=3, catch_up=3, max_catch_up_runs=1_000)
    for ticks in (20, 200):
        store.clock.advance(ticks * SECOND)
        counted.clear()
        for _ in range(0, ticks, MAX_PASSES):
            store.send(FireDue([uid], store.clock.wall_ms()))
        cost[ticks] = sum(counted)
    assert get(store, "often").run_count == 220
    assert 0 < cost[200] <= 11 * cost[20]


@rule("6.7")
def test_scheduler_ids_are_not_reused(store: StoreDriver) -> None:
    first = define(store, "s")
    store.clock.advance(SECOND)
    store.send(FireDue([first], START_MS))
    store.send(DeleteScheduler("s"))
    store.reopen()
    define(store, "s")
    numbers = [row[0] for row in store.rows()["schedulers"]]
    assert [row[0] for row in store.rows()["ticks"]] == [1]
    assert numbers == [2]
