"""A new run that repeats a tick's run counts for that tick."""

import pytest

from anvilmq_broker.domain.messages.admin import BulkAction, BulkBatch, RedriveJob
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import RetryFlow
from anvilmq_broker.domain.messages.jobs import DeleteJob, JobFilter, ListJobs, RetryJob
from anvilmq_broker.domain.messages.schedulers import (
    DeleteScheduler,
    FlowTarget,
    GetScheduler,
    TriggerScheduler,
)
from anvilmq_broker.domain.messages.templates import RunTemplate
from anvilmq_broker.domain.messages.tick_history import ListTicks
from anvilmq_broker.domain.state import ChildFailure, Concurrency, State
from tests.support.bundles import QUEUE, complete, configure, fail, new_job, policy, ref
from tests.support.rules import rule
from tests.support.trees import node
from tests.unit.conformance import templates
from tests.unit.conformance.scheduling import SECOND

ONE_TRY = policy(max_attempts=1)
SAME_PARAMETERS = '{"count": 7, "day": "monday"}'


def outcomes(store, name):
    return [tick.outcome.name.lower() for tick in store.query(ListTicks(name)).ticks]


@pytest.fixture
def failed_tick(store):
    templates.upsert(store, templates.spec(node("root", policy=ONE_TRY)))
    templates.define(store, '{"day":"monday"}')
    templates.tick(store)
    store.settle(fail(store.start()))
    return store.query(ListTicks("hourly")).ticks[0]


def run_again(store, tick, **changes):
    fields = {"parameters_json": SAME_PARAMETERS, "run_time_ms": tick.at_ms, "repeats": tick.run}
    return store.send(RunTemplate("nightly", **fields | changes)).flow


@rule("6.15")
def test_unchanged_run_counts_for_its_tick(store, failed_tick):
    flow = run_again(store, failed_tick)
    assert outcomes(store, "hourly") == ["unfinished"]
    store.settle(complete(store.start()))
    assert outcomes(store, "hourly") == ["completed"]
    assert store.query(ListTicks("hourly")).ticks[0].run == flow


@rule("6.15")
def test_repetition_of_a_repetition_counts_for_the_same_tick(store, failed_tick):
    second = run_again(store, failed_tick)
    store.settle(fail(store.start()))
    run_again(store, failed_tick, repeats=second)
    store.settle(complete(store.start()))
    assert outcomes(store, "hourly") == ["completed"]


@rule("6.15")
@pytest.mark.parametrize(
    "changes",
    [
        {"parameters_json": '{"day": "tuesday"}'},
        {"parameters_json": '{"day": "monday", "count": 8}'},
        {"run_time_ms": SECOND},
        {"time_zone": "Asia/Tokyo"},
        {"repeats": None},
        {"repeats": JobRef(999, 1)},
    ],
)
def test_changed_run_has_no_tick(store, failed_tick, changes):
    run_again(store, failed_tick, **changes)
    store.settle(complete(store.start()))
    assert outcomes(store, "hourly") == ["failed"]


@rule("6.15")
def test_run_does_not_count_for_a_new_scheduler_of_the_same_name(store, failed_tick):
    store.send(DeleteScheduler("hourly"))
    templates.define(store, '{"day":"monday"}')
    run_again(store, failed_tick)
    assert outcomes(store, "hourly") == []


@rule("6.10")
def test_successful_repetition_of_the_newest_tick_ends_the_failures(store, failed_tick):
    run_again(store, failed_tick)
    store.settle(complete(store.start()))
    health = store.query(GetScheduler("hourly")).scheduler.health
    assert health.consecutive_failures == 0
    assert health.last_result == State.COMPLETED


@rule("6.10")
def test_successful_repetition_of_an_older_tick_keeps_the_failures(store, failed_tick):
    templates.tick(store)
    store.settle(fail(store.start()))
    run_again(store, failed_tick)
    store.settle(complete(store.start()))
    assert store.query(GetScheduler("hourly")).scheduler.health.consecutive_failures == 2


@pytest.fixture
def letter(schedules, store):
    """Provide the dead letter of a scheduled job that has been removed."""
    store.send(configure(dead_letter_queue="dead"))
    schedules.define(job=new_job(policy=ONE_TRY))
    schedules.after(SECOND)
    store.settle(fail(store.start()))
    store.send(DeleteJob(store.query(ListTicks("s")).ticks[0].run))
    store.reopen()
    [job] = store.query(ListJobs(JobFilter(queue="dead"))).jobs
    return JobRef(job.number, job.created_ms)


@rule("6.15")
def test_redrive_of_a_removed_job_counts_for_its_tick(store, letter):
    store.send(RedriveJob(letter))
    assert outcomes(store, "s") == ["unfinished"]
    job = store.start()
    assert job.tick_at_ms == store.query(ListTicks("s")).ticks[0].at_ms
    store.settle(complete(job))
    assert outcomes(store, "s") == ["completed"]


@rule("6.15")
def test_redrive_does_not_count_for_a_new_scheduler_of_the_same_name(schedules, store, letter):
    schedules.send(DeleteScheduler("s"))
    schedules.define()
    store.send(RedriveJob(letter))
    store.settle(complete(store.start()))
    assert outcomes(store, "s") == []


@rule("6.11")
@pytest.mark.parametrize("is_recreated", [False, True])
@pytest.mark.parametrize("fails_first", [False, True])
def test_redrive_keeps_the_time_of_a_deleted_schedulers_job(
    schedules, store, is_recreated, fails_first
):
    store.send(configure(dead_letter_queue="dead"))
    schedules.define(job=new_job(policy=ONE_TRY))
    schedules.after(SECOND)
    run = store.query(ListTicks("s")).ticks[0].run
    original = store.start()
    if fails_first:
        store.settle(fail(original))
    schedules.send(DeleteScheduler("s"))
    store.clock.advance(1)
    if is_recreated:
        schedules.define()
    if not fails_first:
        store.settle(fail(original))
    store.send(DeleteJob(run))
    result = store.send(BulkBatch(BulkAction.REDRIVE, JobFilter(queue="dead")))
    assert "was deleted with its history" in result.warnings[0]
    redriven = store.start()
    assert redriven.tick_at_ms == original.tick_at_ms
    assert redriven.tick_date == original.tick_date
    store.settle(fail(redriven))
    store.send(DeleteJob(ref(redriven)))
    store.send(BulkBatch(BulkAction.REDRIVE, JobFilter(queue="dead")))
    assert store.start().tick_at_ms == original.tick_at_ms


@rule("6.16")
def test_redrive_by_filter_skips_a_removed_job_whose_tick_was_backfilled(schedules, store, letter):
    schedules.send(TriggerScheduler("s", tick_at_ms=store.query(ListTicks("s")).ticks[0].at_ms))
    store.settle(complete(store.start()))
    result = store.send(BulkBatch(BulkAction.REDRIVE, JobFilter(queue="dead")))
    assert list(result.skip_reasons) == ["TICK_COMPLETED"]
    assert store.exists(letter)


@rule("6.10")
def test_successful_redrive_of_the_newest_tick_ends_the_failures(schedules, store, letter):
    store.send(RedriveJob(letter))
    store.settle(complete(store.start()))
    assert schedules.get().health.consecutive_failures == 0


@rule("1.22")
def test_redrive_into_a_full_queue_leaves_the_tick_and_its_letter_unchanged(store, letter):
    store.send(configure(max_jobs=1))
    store.add_one()
    before = store.rows()
    assert store.send(RedriveJob(letter)).reason == "QUEUE_FULL"
    assert store.rows() == before


@pytest.fixture
def orphan(schedules, store):
    """Provide the failed job of a scheduler that has been deleted, and whose history is gone."""
    schedules.define(job=new_job(policy=ONE_TRY))
    schedules.after(SECOND)
    store.settle(fail(store.start()))
    [tick] = store.query(ListTicks("s")).ticks
    schedules.send(DeleteScheduler("s"))
    store.prune_all()
    return tick


@rule("6.16")
def test_retry_warns_that_the_history_of_a_deleted_scheduler_is_lost(store, orphan):
    [warning] = store.send(RetryJob(orphan.run)).warnings
    assert "may repeat ticks" in warning
    assert store.start().tick_at_ms == orphan.at_ms


@rule("6.16")
def test_filter_skips_a_tick_that_a_new_scheduler_of_the_same_name_completed(
    schedules, store, orphan
):
    schedules.define()
    schedules.send(TriggerScheduler("s", tick_at_ms=orphan.at_ms))
    store.settle(complete(store.start()))
    result = store.send(BulkBatch(BulkAction.RETRY, JobFilter(QUEUE, [State.FAILED])))
    assert list(result.skip_reasons) == ["TICK_COMPLETED"]
    assert store.claim(5) == []


@rule("6.16")
def test_filter_retries_a_failed_child_of_a_completed_run(store):
    tree = node("root", node("optional", policy=ONE_TRY))
    templates.upsert(store, templates.spec(tree))
    templates.define(store)
    templates.tick(store)
    store.settle(fail(store.start()))
    store.settle(complete(store.start()))
    store.send(BulkBatch(BulkAction.RETRY, JobFilter(QUEUE, [State.FAILED])))
    assert [job.name for job in store.claim(5)] == ["optional"]


@rule("6.16")
def test_completed_job_of_a_deleted_scheduler_runs_again_on_request(store, orphan):
    store.send(RetryJob(orphan.run, force=True))
    store.settle(complete(store.start()))
    [warning] = store.send(RetryJob(orphan.run, force=True)).warnings
    assert "may repeat ticks" in warning
    assert len(store.claim(5)) == 1


@rule("6.16")
@pytest.mark.parametrize(
    ("on_failure", "has_warning"),
    [(ChildFailure.FAIL_PARENT, True), (ChildFailure.BLOCK_PARENT, False)],
)
def test_retry_under_coalesce_warns_only_if_the_run_has_ended(
    schedules, store, on_failure, has_warning
):
    # A blocked run absorbs every tick until someone retries it, and no repair selects it.
    child = node("child", policy=ONE_TRY, on_failure=on_failure)
    templates.upsert(store, templates.spec(node("root", child), parameters=()))
    schedules.define(job=None, flow=FlowTarget("nightly"), concurrency_policy=Concurrency.COALESCE)
    schedules.after(SECOND)
    store.settle(fail(store.start()))
    run = store.query(ListTicks("s")).ticks[0].run
    warnings = store.send(RetryFlow(run)).warnings
    assert any("Coalesce policy" in warning for warning in warnings) == has_warning
