"""Finished jobs are pruned by age and count, in bounded batches."""

import pytest

from anvilmq_broker.domain.messages.adding import AddJobs, PolicyPatch
from anvilmq_broker.domain.messages.attempts import LogLine, Report, Settle
from anvilmq_broker.domain.messages.jobs import JobFilter, ListJobs
from anvilmq_broker.domain.messages.maintenance import Pruned
from anvilmq_broker.domain.state import State
from tests.support.bundles import complete, configure, lease, new_job, policy, slots
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver
from tests.unit.conformance.queues.finishing import end

HOUR = 3_600_000
DAY = 24 * HOUR
MAX_COMPLETED = 10_000


@rule("1.12")
@pytest.mark.parametrize(("state", "age"), [(State.COMPLETED, DAY), (State.CANCELLED, 7 * DAY)])
def test_retention_age_depends_on_the_terminal_state(
    store: StoreDriver, state: State, age: int
) -> None:
    added = end(store, state)
    store.clock.advance(age - 1)
    assert store.prune_all() == 0
    assert store.exists(added)
    store.clock.advance(2)
    assert store.prune_all() == 1
    assert not store.exists(added)
    assert store.store.counts() == {}


@rule("1.12")
def test_age_is_measured_from_the_finish_time(store: StoreDriver, added) -> None:
    store.clock.advance(30 * DAY)
    running = store.start()
    store.clock.advance(30 * DAY)
    store.settle_one(complete(running))
    store.clock.advance(DAY - 1)
    assert store.prune_all() == 0
    assert store.exists(added)


@rule("1.12")
def test_unfinished_jobs_are_never_pruned(store: StoreDriver) -> None:
    store.add(
        new_job(delay_ms=1), new_job(name="waits"), new_job("other", delay_ms=400 * DAY), new_job()
    )
    store.start()
    store.clock.advance(365 * DAY)
    assert store.prune_all() == 0
    assert store.store.counts() == {
        ("mail", State.ACTIVE): 1,
        ("mail", State.DELAYED): 1,
        ("mail", State.WAITING): 1,
        ("other", State.DELAYED): 1,
    }


@rule("1.12")
def test_queue_keeps_more_than_ten_thousand_jobs_without_a_count(store: StoreDriver) -> None:
    for _ in range(11):
        store.add(*[new_job()] * 1_000)
        store.settle(*map(complete, store.claim(1_000)))
    store.reopen()
    assert store.prune_all() == 0
    store.send(configure(defaults=PolicyPatch(retain_completed_ms=30 * DAY)))
    assert store.prune_all() == 0


@rule("1.12")
def test_queue_keeps_its_newest_ten_thousand_completed_jobs(store: StoreDriver) -> None:
    store.send(configure(max_completed=MAX_COMPLETED))
    store.send(AddJobs([new_job("other")]))
    store.settle_one(complete(store.start("other")))
    for _ in range(11):
        store.clock.advance(1)
        store.send(AddJobs([new_job() for _ in range(1_000)]), idle=slots(1_000))
        active = [effect.delivery for effect in store.effects if hasattr(effect, "delivery")]
        store.send(Settle([complete(delivery) for delivery in active]))
    store.clock.advance(1)
    failed = end(store, State.FAILED)
    assert store.store.prune_at_ms() == 0
    assert store.prune_all() == 1_000
    assert store.store.counts() == {
        ("other", State.COMPLETED): 1,
        ("mail", State.COMPLETED): MAX_COMPLETED,
        ("mail", State.FAILED): 1,
    }
    oldest = store.query(ListJobs(JobFilter(queue="mail"), limit=1, oldest_first=True)).jobs[0]
    assert oldest.number == 1_002
    assert store.exists(failed)


@rule("1.12")
def test_job_retention_overrides_the_queue_for_that_job(store: StoreDriver) -> None:
    short = end(store, State.COMPLETED, policy=policy(retain_completed_ms=1_000))
    usual = end(store, State.COMPLETED)
    long = end(store, State.COMPLETED, policy=policy(retain_completed_ms=30 * DAY))
    store.clock.advance(1_000)
    assert store.prune_all() == 1
    assert [store.exists(job) for job in (short, usual, long)] == [False, True, True]
    store.clock.advance(DAY)
    assert store.prune_all() == 1
    assert [store.exists(job) for job in (usual, long)] == [False, True]
    store.clock.advance(29 * DAY)
    assert store.prune_all() == 1
    assert not store.exists(long)


@rule("1.12")
@pytest.mark.parametrize("state", [State.FAILED, State.CANCELLED])
def test_failure_retention_does_not_apply_to_completed_jobs(
    store: StoreDriver, state: State
) -> None:
    own = policy(retain_failed_ms=1_000)
    failed = end(store, state, policy=own)
    completed = end(store, State.COMPLETED, policy=own)
    store.clock.advance(1_000)
    assert store.prune_all() == 1
    assert [store.exists(job) for job in (failed, completed)] == [False, True]


@rule("1.12")
def test_zero_retention_removes_the_job_at_the_next_prune(store: StoreDriver) -> None:
    added = end(store, State.COMPLETED, policy=policy(retain_completed_ms=0))
    assert store.exists(added)
    assert store.prune() == Pruned(1, 1, False)
    assert not store.exists(added)


@rule("1.12")
def test_prune_is_bounded_and_reports_remaining_work(store: StoreDriver) -> None:
    for _ in range(5):
        end(store, State.COMPLETED, policy=policy(retain_completed_ms=0))
    first, second, third = store.prune(2), store.prune(2), store.prune(2)
    assert [pruned.jobs for pruned in (first, second, third)] == [2, 2, 1]
    assert (first.more, second.more, third.more) == (True, True, False)


@rule("1.12")
def test_prune_limit_applies_to_each_kind_of_row(store: StoreDriver) -> None:
    for number in range(5):
        end(store, State.COMPLETED, key=f"k{number}", policy=policy(retain_completed_ms=0))
        end(store, State.COMPLETED)
    store.clock.advance(DAY + 1)
    before = {table: len(kept) for table, kept in store.rows().items()}
    assert store.prune(2).jobs == 4
    after = {table: len(kept) for table, kept in store.rows().items()}
    gone = {table: before[table] - after[table] for table in ("jobs", "receipts", "events")}
    assert gone == {"jobs": 4, "receipts": 2, "events": 2}


@rule("1.12")
def test_attempts_and_logs_are_pruned_with_their_job(store: StoreDriver) -> None:
    store.add_one(policy=policy(retain_completed_ms=0, backoff=None), labels={"a": "b"})
    running = store.start()
    store.send(Report(lease(running), "1", [LogLine(1, "info", "line")]))
    store.stall(running)
    store.settle_one(complete(store.start(), b"result"))
    store.prune_all()
    rows = store.rows()
    assert [rows[table] for table in ("jobs", "attempts", "job_logs")] == [[], [], []]


@rule("1.12")
def test_expired_events_and_receipts_are_pruned(store: StoreDriver) -> None:
    end(store, State.COMPLETED, key="k")
    assert (len(store.rows()["receipts"]), len(store.rows()["events"])) == (1, 3)
    store.clock.advance(DAY + 1)
    store.prune_all()
    rows = store.rows()
    assert {table: len(rows[table]) for table in rows} == dict.fromkeys(rows, 0)


@rule("1.12")
def test_idle_queue_is_pruned_after_a_restart(store: StoreDriver) -> None:
    end(store, State.COMPLETED)
    store.reopen()
    store.clock.advance(DAY + 1)
    assert store.prune_all() == 1
    assert store.store.counts() == {}
