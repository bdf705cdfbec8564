"""A repair retries the latest run of a tick, and its plan says what it cannot vouch for."""

import pytest

from anvilmq_broker.domain.messages.flows import RetryFlow
from anvilmq_broker.domain.messages.jobs import CancelJob, DeleteJob
from anvilmq_broker.domain.messages.repairs import Action, Inclusion, RepairOptions, RepairScheduler
from anvilmq_broker.domain.messages.schedulers import (
    DeleteScheduler,
    FlowTarget,
    SuspendScheduler,
    UpsertScheduler,
)
from anvilmq_broker.domain.messages.tick_history import MarkTicksDone
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.state import CatchUp, Concurrency
from tests.support import graphs
from tests.support.bundles import QUEUE, complete, fail, new_job, policy
from tests.support.rules import rule
from tests.unit.conformance.schedules.billing import NOT_RUN, Billing, at
from tests.unit.conformance.scheduling import spec

pytestmark = rule("6.17")


def invoice(queue=QUEUE, data=b'"02"'):
    return new_job(queue, data=data, policy=policy(max_attempts=1))


@pytest.fixture
def single_job(schedules):
    billing = Billing(schedules)
    billing.edit(flow=None, job=invoice())
    billing.fail_until(at(2, 9))
    return billing


def test_plain_outage_has_no_warning(billing):
    billing.miss_until(at(4, 9))
    plan = billing.plan(at(2), include=NOT_RUN)
    assert plan.selected == 3
    assert [planned.reason for planned in plan.ticks] == ["", ""]
    assert plan.unrecorded == []
    assert plan.manual_runs == []


@rule("6.16")
def test_filter_and_its_dry_run_choose_one_of_two_failed_runs(billing):
    billing.backfill(at(2, 2))
    billing.work(fail)
    previewed = billing.retry_by_filter(dry_run=True)
    assert list(previewed[0]) == ["TICK_HAS_OTHER_RUN"]
    assert billing.retry_by_filter() == previewed
    billing.work()
    assert billing.invoiced == [2]


@rule("6.16")
def test_running_tick_is_skipped_by_a_filter_and_warned_of_by_id(billing, store):
    [tick] = billing.history().ticks
    billing.backfill(at(2, 2))
    assert list(billing.retry_by_filter()[0]) == ["TICK_HAS_OTHER_RUN"]
    assert store.send(RetryFlow(tick.run)).warnings == (
        "The retry may repeat the work of this tick, because it is still in progress.",
    )


@rule("6.16")
def test_cancelled_backfill_is_the_latest_run_of_its_tick(single_job, store):
    store.send(CancelJob(single_job.backfill(at(2, 2))))
    assert "its latest run is" in single_job.retry_by_filter()[0]["TICK_HAS_OTHER_RUN"]
    single_job.repair(include=(Inclusion.CANCELLED,))
    assert single_job.invoiced == [2]


def test_recreated_scheduler_admits_what_it_does_not_know(billing, schedules):
    billing.fail_until(at(3, 9))
    schedules.send(DeleteScheduler("s"))
    billing.advance_to(at(3, 10))
    billing.edit()
    [period] = billing.plan(at(2)).unrecorded
    assert (period.at_ms, period.last_at_ms) == (at(2, 2), at(3, 2))
    assert period.cause.startswith("the scheduler was created later")
    billing.backfill(at(2, 2))
    billing.work()
    _, [warning] = billing.retry_by_filter()
    assert warning.startswith("Scheduler s was deleted with its history")
    billing.work()
    assert billing.invoiced == [2, 3]


def test_pruned_records_and_a_suspension_are_named(billing, schedules, store, monkeypatch):
    monkeypatch.setattr(retention, "OLD_TICKS_KEPT", 1)
    billing.live_until(at(4, 9))
    schedules.send(SuspendScheduler("s", True))
    billing.live_until(at(20))
    store.prune_all()
    periods = billing.plan(at(2)).unrecorded
    assert [(period.at_ms, period.last_at_ms) for period in periods] == [
        (at(2, 2), at(3, 2)),
        (at(5, 2), at(19, 2)),
    ]
    assert billing.history().unrecorded == periods


def test_outdated_parameter_is_named(billing):
    billing.edit(flow=FlowTarget("billing", '{"batch":1}'))
    assert billing.plan().ticks[0].reason == (
        "a retry keeps its old parameter 'batch', but the scheduler now has a different value; "
        "--from-start would start a new run"
    )
    assert billing.plan(from_start=True).ticks[0].reason == ""


def test_outdated_data_is_named(single_job):
    assert single_job.plan().ticks[0].reason == ""
    single_job.edit(flow=None, job=invoice(data=b"corrected"))
    assert single_job.plan().ticks[0].reason.startswith("a retry keeps its old data")


def test_job_of_an_abandoned_queue_starts_again_in_the_current_one(single_job, store):
    single_job.edit(flow=None, job=invoice("large"))
    single_job.repair()
    assert single_job.invoiced == []
    assert store.start("large").tick_at_ms == at(2, 2)


def test_flow_of_an_old_queue_is_retried_there_only_on_request(billing):
    billing.put_template(graphs.template_nodes(graphs.step("invoice", job={"queue": "large"})))
    assert billing.repair().selected == 0
    [planned] = billing.repair(include=(Inclusion.OLD_QUEUE,)).ticks
    assert planned.reason == (
        f"its retry needs a worker in queue {QUEUE!r}, which the scheduler no longer uses"
    )
    assert billing.invoiced == [2]


def test_flow_of_a_retired_queue_does_not_hold_up_later_ticks(billing, store):
    billing.put_template(graphs.template_nodes(graphs.step("invoice", job={"queue": "large"})))
    billing.advance_to(at(3, 2))
    store.settle(fail(store.start("large")))
    retired, current = billing.repair().ticks
    assert retired.action is Action.NONE
    assert "add --include old-queue" in retired.reason
    assert current.action is Action.RETRY
    assert store.start("large").tick_at_ms == at(3, 2)


def test_repair_stops_if_the_scheduler_leaves_a_queue_before_the_turn_of_a_tick(billing, schedules):
    schedules.send(RepairScheduler("s", RepairOptions(0)))
    billing.put_template(graphs.template_nodes(graphs.step("invoice", job={"queue": "large"})))
    billing.live_until(at(2, 10))
    assert billing.invoiced == []
    assert "which the scheduler no longer uses" in schedules.get().health.repair.failure


def test_plan_names_each_old_queue_of_an_included_retry(nightly):
    second = graphs.step("mail", "invoice", job={"queue": "second"})
    nightly.put_template(graphs.template_nodes(graphs.step("invoice"), second))
    nightly.fail_until(at(2, 9))
    nightly.put_template(graphs.template_nodes(graphs.step("invoice", job={"queue": "large"})))
    [planned] = nightly.plan(include=(Inclusion.OLD_QUEUE,)).ticks
    assert f"queue {QUEUE!r}" in planned.reason
    assert "queue 'second'" in planned.reason


def test_flow_of_a_retired_queue_starts_again_only_on_request(schedules, store):
    # Retention can remove the steps that would show that a flow has done some of its work.
    billing = Billing(schedules)
    billing.advance_to(at(2, 9))
    store.send(CancelJob(billing.history().ticks[0].run))
    billing.put_template(graphs.template_nodes(graphs.step("invoice", job={"queue": "large"})))
    [refused] = billing.plan(include=(Inclusion.CANCELLED,)).ticks
    assert refused.action is Action.NONE
    [requested] = billing.plan(include=(Inclusion.CANCELLED,), from_start=True).ticks
    assert requested.action is Action.START


def test_removed_job_without_steps_starts_again(single_job, store):
    store.send(DeleteJob(single_job.history().ticks[0].run))
    assert single_job.repair().ticks[0].reason == ""
    assert single_job.invoiced == [2]


@pytest.mark.parametrize(
    ("settlements", "warns"),
    [
        ([complete, complete, fail, complete], True),
        ([complete, fail, complete], True),
        ([fail, fail, complete], False),
        ([complete, complete, complete, fail], False),
    ],
    ids=["kept step", "kept item", "nothing kept", "only clean-up failed"],
)
def test_plan_warns_if_steps_resume_after_clean_up(nightly, store, settlements, warns):
    steps = (graphs.step("stage", for_each=[1, 2]), graphs.step("publish", "stage"))
    nightly.put_template(graphs.template_nodes(*steps, finally_steps=[graphs.step("truncate")]))
    nightly.advance_to(at(2, 9))
    for settle in settlements:
        store.settle(settle(store.start()))
    [planned] = nightly.plan().ticks
    assert planned.action is Action.RETRY
    assert (
        "skips 'stage', which completed before `finally` ('truncate') ran" in planned.reason
    ) == warns


@rule("6.15")
def test_replaced_run_has_a_cause(nightly):
    nightly.edit(concurrency_policy=Concurrency.REPLACE)
    nightly.advance_to(at(3, 9))
    assert nightly.history().ticks[1].message == "a later run replaced it"
    assert nightly.plan().ticks[0].reason == "a later run replaced it; add --include cancelled"


@rule("6.20")
def test_ticks_that_were_missed_behind_a_waiting_one_can_be_planned_and_marked(nightly, store):
    nightly.edit(concurrency_policy=Concurrency.FORBID, catch_up=CatchUp.ALL, max_catch_up_runs=2)
    nightly.miss_until(at(3, 9))
    nightly.miss_until(at(6, 9))
    store.send(CancelJob(nightly.backfill(at(3, 2))))
    plan = nightly.plan(include=tuple(Inclusion))
    assert [one.tick.at_ms for one in plan.ticks if one.action is not Action.NONE] == [at(4, 2)]
    assert [tick.at_ms for tick in store.send(MarkTicksDone("s", 0, at(7))).ticks] == [at(4, 2)]


@rule("6.16")
@pytest.mark.parametrize("dry_run", [True, False])
def test_retry_warns_that_a_tick_may_have_run_since_the_backup(billing, store, dry_run):
    opening = store.reopen()
    store.store.finish_restore(opening, store.now_ms)
    reasons, warnings = billing.retry_by_filter(dry_run=dry_run)
    assert reasons == {}
    assert warnings == [
        "The retry may repeat the work of this tick, because it may have run since the backup."
    ]


@rule("6.16")
def test_tick_that_fails_again_after_a_restore_gets_no_warning(billing, store):
    opening = store.reopen()
    store.store.finish_restore(opening, store.now_ms)
    billing.retry_by_filter()
    billing.work(fail)
    assert billing.retry_by_filter() == ({}, [])


@pytest.mark.parametrize(("custom_id", "warns"), [("invoice", True), ("day-$(run.date)", False)])
def test_plan_warns_that_a_fixed_custom_id_can_block_a_new_run(billing, custom_id, warns):
    billing.put_template(graphs.template_nodes(graphs.step("pay", job={"custom_id": custom_id})))
    billing.miss_until(at(4, 9))
    retried, started = billing.plan(include=NOT_RUN).ticks
    assert "custom ID" not in retried.reason
    assert (f"holds custom ID '{custom_id}'" in started.reason) is warns


def reject_first_approval(schedules):
    billing = Billing(schedules)
    steps = graphs.step("approve", signal=0), graphs.step("invoice", "approve")
    billing.put_template(graphs.template_nodes(*steps))
    billing.advance_to(at(2, 9))
    run = graphs.RunningGraph(schedules.store, billing.history().ticks[0].run)
    schedules.store.send(CancelJob(run["approve"]))
    return billing


@pytest.mark.parametrize("from_start", [False, True])
@pytest.mark.parametrize("is_removed", [False, True])
def test_tick_with_a_rejected_approval_never_runs(schedules, store, from_start, is_removed):
    billing = reject_first_approval(schedules)
    if is_removed:
        store.send(DeleteJob(billing.history().ticks[0].run))
    plan = billing.plan(include=tuple(Inclusion), from_start=from_start)
    assert plan.selected == 0
    assert "rejected" in plan.ticks[0].reason


@rule("6.9")
def test_neither_a_tick_nor_a_repair_uses_a_queue_that_the_author_may_not_use(
    billing, schedules, store
):
    nightly = spec(cron="0 2 * * *", job=None, flow=FlowTarget("billing"), description="edited")
    schedules.send(UpsertScheduler("s", nightly, allowed=[QUEUE]))
    billing.put_template(graphs.template_nodes(graphs.step("invoice", job={"queue": "private"})))
    billing.advance_to(at(3, 9))
    billing.repair(include=NOT_RUN, from_start=True, keep_going=True)
    assert billing.outcomes() == ["failed", "skipped"]
    assert store.claim(9, "private") == []


def forget(store, assignments):
    """Reopen the store with records of ticks as an earlier release left them."""
    database = store.store.database
    database.begin()
    database.execute(f"UPDATE ticks SET {assignments}")
    database.commit()
    store.reopen()


def test_tick_whose_approval_was_rejected_before_the_upgrade_never_runs(schedules, store):
    billing = reject_first_approval(schedules)
    forget(store, "was_rejected = 0")
    assert billing.plan(include=tuple(Inclusion), from_start=True).selected == 0


def test_flow_without_its_failed_step_is_not_retried(billing, store):
    run = graphs.RunningGraph(store, billing.history().ticks[0].run)
    store.send(DeleteJob(run["invoice"]))
    plan = billing.plan()
    assert plan.selected == 0
    assert "--from-start" in plan.ticks[0].reason
