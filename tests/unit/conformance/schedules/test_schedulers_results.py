"""The results of scheduled runs, and recovery from a misspelled queue."""

import pytest

from anvilmq_broker.domain.messages.schedulers import TriggerScheduler
from anvilmq_broker.domain.state import Concurrency, State
from anvilmq_broker.engine.metrics import scheduler_metrics
from anvilmq_broker.store.protocol import Started
from tests.support.bundles import complete, fail, new_job, policy, slots
from tests.support.rules import rule
from tests.support.trees import node
from tests.unit.conformance import templates
from tests.unit.conformance.scheduling import SECOND


@rule("6.10")
@pytest.mark.parametrize("batched", [True, False])
def test_failures_are_counted_since_the_last_success_and_survive_a_restart(
    schedules, store, batched
):
    schedules.define(job=new_job(policy=policy(max_attempts=1)))
    schedules.after(4 * SECOND)
    settlements = [settle(store.start()) for settle in (fail, complete, fail, fail)]
    for batch in [settlements] if batched else zip(settlements):
        store.settle(*batch)
    store.reopen()
    health = schedules.get().health
    assert (health.last_result, health.consecutive_failures, health.last_success_at_ms) == (
        State.FAILED,
        2,
        store.now_ms,
    )
    assert health.last_message == schedules.runs()[-1].finish_message
    assert health.failures.count == 3
    assert health.backfill_failures is None


@rule("6.10")
def test_retried_attempts_and_cancelled_runs_are_not_failures(schedules, store):
    schedules.define(
        concurrency_policy=Concurrency.REPLACE, job=new_job(policy=policy(max_attempts=2))
    )
    schedules.after(SECOND)
    store.settle(fail(store.start()))
    assert not schedules.get().health.last_result
    schedules.after(SECOND)
    health = schedules.get().health
    assert (health.last_result, health.consecutive_failures) == (State.CANCELLED, 0)
    assert health.last_message == "a later run replaced it"


@rule("6.10")
def test_run_that_is_replaced_before_it_starts_has_no_result(schedules, store):
    schedules.define(latest_waits=True)
    schedules.after(SECOND)
    store.settle(complete(store.start()))
    for _ in range(2):
        schedules.after(SECOND)
    assert (schedules.runs()[1].state, schedules.get().health.last_result) == (
        State.CANCELLED,
        State.COMPLETED,
    )


@rule("6.10")
def test_flow_has_a_result_only_when_its_root_finishes(store):
    templates.upsert(store, templates.spec())
    templates.define(store, concurrency_policy=Concurrency.FORBID)
    assert templates.tick(store).health.waiting_queues == (new_job().queue,)
    for expected in (0, State.COMPLETED):
        store.settle(complete(store.start()))
        assert templates.tick(store).health.last_result == expected


def test_metrics_cover_a_bounded_number_of_schedulers(schedules, store, monkeypatch):
    monkeypatch.setattr(scheduler_metrics, "MAX_SCHEDULERS", 2)
    for name in ("c", "b", "a"):
        schedules.define(name)
    schedules.trigger("c")
    store.settle(complete(store.start()))
    successes, *_ = scheduler_metrics.snapshot(store.store, scheduler_metrics.SchedulerLabels())
    assert {tuple(sample.labels): sample.value for sample in successes.samples} == {
        ("c",): store.now_ms / 1000,
        ("b",): 0,
    }


def labelled_schedulers(store, labels):
    successes, *_ = scheduler_metrics.snapshot(store.store, labels, store.now_ms)
    return {sample.labels[0] for sample in successes.samples}


@pytest.mark.parametrize(("page_size", "scrapes"), [(100, 1), (1, 2)])
def test_failing_scheduler_takes_the_label_of_a_healthy_one(
    schedules, store, monkeypatch, page_size, scrapes
):
    monkeypatch.setattr(scheduler_metrics, "MAX_SCHEDULERS", 1)
    monkeypatch.setattr(scheduler_metrics, "PAGE_SIZE", page_size)
    schedules.define("old")
    schedules.define("new", job=new_job(policy=policy(max_attempts=1)))
    schedules.trigger("new")
    store.settle(fail(store.start()))
    labels = scheduler_metrics.SchedulerLabels()
    history = [labelled_schedulers(store, labels) for _ in range(6)]
    assert history[scrapes - 1 :] == [{"new"}] * (7 - scrapes)


def test_overdue_scheduler_takes_the_label_of_a_healthy_one(schedules, store, monkeypatch):
    monkeypatch.setattr(scheduler_metrics, "MAX_SCHEDULERS", 1)
    schedules.define("old", every_ms=30 * 86_400 * SECOND, overdue_after_ms=86_400 * SECOND)
    schedules.define("new", overdue_after_ms=60 * SECOND)
    labels = scheduler_metrics.SchedulerLabels()
    assert labelled_schedulers(store, labels) == {"old"}
    schedules.after(120 * SECOND)
    assert labelled_schedulers(store, labels) == {"new"}


def test_healthy_scheduler_takes_the_label_of_a_suspended_one(schedules, store, monkeypatch):
    monkeypatch.setattr(scheduler_metrics, "MAX_SCHEDULERS", 1)
    schedules.define("old", suspended=True)
    schedules.define("new")
    assert labelled_schedulers(store, scheduler_metrics.SchedulerLabels()) == {"new"}


@rule("6.6")
@pytest.mark.parametrize(
    ("started", "expected"), [(False, [State.CANCELLED, State.WAITING]), (True, [State.ACTIVE])]
)
def test_changing_the_queue_replaces_a_forbidden_run_unless_it_has_started(
    schedules, store, started, expected
):
    schedules.define(concurrency_policy=Concurrency.FORBID)
    schedules.after(2 * SECOND)
    if started:
        store.start()
    schedules.define(concurrency_policy=Concurrency.FORBID, job=new_job("corrected"))
    schedules.after(3 * SECOND, 3 * SECOND)
    assert [run.state for run in schedules.runs()] == expected


@rule("6.6")
def test_correcting_a_queue_in_the_template_unblocks_a_forbidden_flow(store):
    templates.upsert(store, templates.spec(node("root", node("load", queue="typo"))))
    templates.define(store, concurrency_policy=Concurrency.FORBID)
    assert [templates.tick(store).run_count for _ in range(2)] == [1, 1]
    templates.upsert(store, templates.spec())
    assert [templates.tick(store).run_count for _ in range(2)] == [2, 2]


@rule("6.10")
@pytest.mark.parametrize("restart", [False, True])
def test_success_is_recorded_for_a_run_that_started_on_an_idle_worker(schedules, store, restart):
    schedules.define()
    schedules.send(TriggerScheduler("s"), idle=slots(1))
    (delivery,) = [effect.delivery for effect in store.effects if isinstance(effect, Started)]
    if restart:
        store.reopen()
    store.settle_one(complete(delivery))
    assert schedules.get().health.last_result == State.COMPLETED
