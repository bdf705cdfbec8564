"""Repairing the ticks of a scheduler that are not done."""

import pytest

from anvilmq_broker.domain.messages import repairs
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.jobs import DeleteJob
from anvilmq_broker.domain.messages.repairs import (
    Action,
    CancelRepair,
    Inclusion,
    RepairOptions,
    RepairScheduler,
    RepairState,
)
from anvilmq_broker.domain.messages.schedulers import (
    DeleteScheduler,
    FlowTarget,
    SuspendScheduler,
    TriggerScheduler,
)
from anvilmq_broker.domain.messages.templates import DeleteTemplate
from anvilmq_broker.domain.messages.tick_history import (
    ListTicks,
    MarkTicksDone,
    Outcome,
    TickSource,
)
from anvilmq_broker.domain.state import CatchUp, Concurrency, State
from anvilmq_broker.engine.metrics import scheduler_metrics
from anvilmq_broker.gateway import status
from anvilmq_broker.store.handlers.schedulers import repair_plans, tick_ranges
from tests.support import graphs
from tests.support.bundles import complete, configure, fail, new_job, policy
from tests.support.clock import START_MS
from tests.support.durable import COMPENSATED_STEPS
from tests.support.rules import rule
from tests.unit.conformance.schedules.billing import at
from tests.unit.conformance.scheduling import DAY, HOUR, SECOND, owner

pytestmark = rule("6.17")

ONE_TRY = new_job(policy=policy(max_attempts=1))


def fail_hours(schedules, count, **fields):
    """Fail the first runs of an hourly scheduler, and return their ticks."""
    schedules.define(**{"job": ONE_TRY, "every_ms": HOUR, **fields})
    for _ in range(count):
        schedules.after(HOUR, HOUR)
        schedules.store.settle(fail(schedules.store.start()))
    return schedules.ticks()


def repair(schedules, *, dry_run=False, may_retry=None, **options):
    return schedules.send(RepairScheduler("s", RepairOptions(0, **options), dry_run, may_retry))


def progress(schedules):
    current = schedules.get().health.repair
    return current.state, current.completed, current.failed, current.passed


def work(schedules, settle=complete):
    """Let the repair take a turn, settle the only run that is ready, and return its tick."""
    schedules.after(SECOND)
    [delivery] = schedules.store.claim(10)
    schedules.store.settle(settle(delivery))
    return delivery.tick_at_ms


def test_metric_counts_the_ticks_that_a_repair_has_left(schedules, store):
    def unrepaired():
        families = scheduler_metrics.snapshot(store.store, scheduler_metrics.SchedulerLabels())
        [family] = [one for one in families if one.name == "anvilmq_scheduler_unrepaired_ticks"]
        return {tuple(sample.labels): sample.value for sample in family.samples}

    fail_hours(schedules, 3)
    assert unrepaired() == {}
    repair(schedules)
    work(schedules)
    schedules.after(SECOND)
    assert unrepaired() == {("s", "running"): 2}
    work(schedules, fail)
    schedules.after(SECOND)
    assert unrepaired() == {("s", "stopped"): 2}
    schedules.send(CancelRepair("s"))
    assert unrepaired() == {}


def test_failed_ticks_run_once_in_order_across_a_restart(schedules, store):
    ticks = fail_hours(schedules, 3)
    assert repair(schedules).selected == 3
    assert repair(schedules).existing
    assert repair(schedules, keep_going=True).reason == "REPAIR_RUNNING"
    assert work(schedules) == ticks[0]
    schedules.down(SECOND)
    assert [work(schedules), work(schedules)] == ticks[1:]
    schedules.after(SECOND)
    assert progress(schedules) == (RepairState.COMPLETED, 3, 0, 0)
    history = store.query(ListTicks("s")).ticks
    assert {(tick.outcome, tick.source) for tick in history} == {
        (Outcome.COMPLETED, TickSource.REPAIR)
    }
    assert repair(schedules).selected == 0
    assert schedules.get().run_count == 3


def test_dry_run_marks_nothing(schedules, store):
    fail_hours(schedules, 1)
    before = store.rows()["ticks"]
    assert [planned.action for planned in repair(schedules, dry_run=True).ticks] == [Action.RETRY]
    assert store.rows()["ticks"] == before
    assert schedules.get().health.repair is None


def test_plan_lists_a_manual_run_that_completed_since(schedules, store):
    fail_hours(schedules, 1)
    run = schedules.trigger()
    store.settle(complete(store.start()))
    assert [manual.ref for manual in repair(schedules, dry_run=True).manual_runs] == [run]


def test_missed_ticks_run_only_on_request_and_too_many_mark_nothing(schedules, store, monkeypatch):
    first_ms = schedules.define(every_ms=HOUR, catch_up=CatchUp.NONE).next_tick_at_ms
    schedules.down(3 * HOUR + SECOND)
    [planned] = repair(schedules).ticks
    assert (planned.action, planned.reason) == (Action.NONE, "add --include missed")
    monkeypatch.setattr(repairs, "MAX_TICKS", 2)
    assert "more than 2 ticks" in repair(schedules, include=(Inclusion.MISSED,)).message
    assert schedules.get().health.repair is None
    assert repair(schedules, include=(Inclusion.MISSED,), to_ms=first_ms + 2 * HOUR).selected == 2
    assert [work(schedules), work(schedules)] == [first_ms, first_ms + HOUR]
    [day] = store.query(ListTicks("s", day_count=9)).days
    assert (day.completed, day.missed) == (2, 1)


@pytest.mark.parametrize(("keep_going", "completed"), [(False, 0), (True, 1)])
def test_failure_stops_the_repair_unless_it_keeps_going(schedules, store, keep_going, completed):
    fail_hours(schedules, 2)
    repair(schedules, keep_going=keep_going)
    work(schedules, fail)
    schedules.after(SECOND)
    for delivery in store.claim(10):
        store.settle(complete(delivery))
    schedules.after(SECOND)
    assert progress(schedules) == (RepairState.STOPPED, completed, 1, 0)


def test_removed_run_is_a_failure(schedules, store):
    fail_hours(schedules, 2)
    repair(schedules)
    schedules.after(SECOND)
    store.send(DeleteJob(schedules.get().health.repair.run))
    schedules.after(SECOND)
    assert progress(schedules) == (RepairState.STOPPED, 0, 1, 0)


def test_tick_that_a_backfill_completes_meanwhile_is_passed(schedules, store):
    ticks = fail_hours(schedules, 2)
    repair(schedules)
    work(schedules)
    schedules.send(TriggerScheduler("s", tick_at_ms=ticks[1]))
    store.settle(complete(store.start()))
    schedules.after(SECOND)
    assert progress(schedules) == (RepairState.COMPLETED, 1, 0, 1)


def test_repair_continues_after_many_ticks_that_need_no_run(schedules, store):
    ticks = fail_hours(schedules, 25)
    repair(schedules)
    for tick in ticks[:-1]:
        schedules.send(TriggerScheduler("s", tick_at_ms=tick))
        store.settle(complete(store.start()))
    schedules.after(SECOND)
    assert work(schedules) == ticks[-1]
    schedules.after(SECOND)
    assert progress(schedules) == (RepairState.COMPLETED, 1, 0, 24)


def test_cancelling_lets_the_current_run_finish(schedules, store):
    ticks = fail_hours(schedules, 2)
    repair(schedules)
    schedules.after(SECOND)
    schedules.send(CancelRepair("s"))
    assert work(schedules) == ticks[0]
    schedules.after(SECOND)
    assert store.claim(10) == []
    assert progress(schedules) == (RepairState.CANCELLED, 1, 0, 0)


def test_new_run_needs_access_to_the_current_queue(schedules, store):
    fail_hours(schedules, 1)
    repair(schedules, from_start=True, may_retry=[ONE_TRY.queue])
    schedules.define(job=new_job("secret"), every_ms=HOUR)
    schedules.after(SECOND)
    assert progress(schedules) == (RepairState.STOPPED, 0, 1, 0)
    assert store.claim(10, "secret") == []


@pytest.mark.parametrize("concurrency", [Concurrency.FORBID, Concurrency.REPLACE])
def test_repair_and_regular_ticks_take_turns(schedules, store, concurrency):
    ticks = fail_hours(schedules, 2, concurrency_policy=concurrency, starting_deadline_ms=HOUR)
    repair(schedules)
    schedules.after(SECOND)
    first = store.start()
    schedules.after(2 * HOUR, HOUR)
    schedules.define(
        job=ONE_TRY, every_ms=HOUR, concurrency_policy=concurrency, starting_deadline_ms=1
    )
    assert store.claim(10) == []
    store.settle(complete(first))
    assert [work(schedules) for _ in range(3)] == [ticks[1] + HOUR, ticks[1] + 2 * HOUR, ticks[1]]
    assert [tick.outcome for tick in store.query(ListTicks("s")).ticks] == [Outcome.COMPLETED] * 4


def test_repair_goes_next_when_a_regular_run_is_replaced(schedules, store):
    [tick] = fail_hours(schedules, 1, concurrency_policy=Concurrency.REPLACE)
    schedules.after(HOUR, HOUR)
    repair(schedules)
    schedules.after(SECOND)
    assert schedules.get().health.repair.message == "an unfinished run of the scheduler"
    schedules.after(HOUR, HOUR)
    assert [work(schedules), work(schedules)] == [tick, tick + 2 * HOUR]
    assert schedules.runs()[1].state == State.CANCELLED


def test_marked_runs_outlive_their_retention_until_the_marks_are_removed(schedules, store):
    fail_hours(schedules, 2, limit=2)
    second = schedules.runs()[1]
    repair(schedules)
    schedules.after(30 * DAY, 30 * DAY)
    store.prune_all()
    assert store.state(JobRef(second.number, second.created_ms)) == State.FAILED
    schedules.send(DeleteScheduler("s"))
    store.prune_all()
    assert [run.state for run in schedules.runs()] == [State.WAITING, State.FAILED]
    assert store.job(JobRef(second.number, second.created_ms)).is_old_failure


def test_restore_ends_the_repair_and_flags_its_ticks(schedules, store):
    fail_hours(schedules, 1)
    repair(schedules)
    opening = store.reopen()
    store.store.finish_restore(opening, store.now_ms)
    assert progress(schedules) == (RepairState.STOPPED, 0, 0, 0)
    assert repair(schedules).selected == 0
    assert repair(schedules, include=(Inclusion.RESTORED,)).selected == 1


def test_most_ticks_can_be_marked_and_one_more_marks_nothing(schedules, store):
    schedules.define(catch_up=CatchUp.NONE)
    schedules.down(10_001 * SECOND + 500)
    before = store.rows()
    rejection = repair(schedules, include=(Inclusion.MISSED,))
    assert (
        rejection.message
        == "the range has more than 10000 ticks to repair; repair a shorter range at a time"
    )
    assert store.rows() == before
    assert (
        repair(schedules, include=(Inclusion.MISSED,), to_ms=START_MS + 10_001 * SECOND).selected
        == 10_000
    )


def test_tick_that_is_still_due_is_not_repaired_after_a_failed_backfill(schedules, store):
    tick_ms = schedules.define(job=ONE_TRY, every_ms=HOUR).next_tick_at_ms
    store.clock.advance(tick_ms - store.now_ms)
    schedules.send(TriggerScheduler("s", tick_at_ms=tick_ms))
    store.settle(fail(store.start()))
    assert [tick.outcome for tick in store.query(ListTicks("s")).ticks] == [Outcome.UNFINISHED]
    assert repair(schedules).selected == 0


def test_suspended_scheduler_is_repaired_and_stays_suspended(schedules, store):
    [tick] = fail_hours(schedules, 1)
    schedules.send(SuspendScheduler("s", True))
    repair(schedules)
    assert work(schedules) == tick
    schedules.after(HOUR, HOUR)
    assert progress(schedules) == (RepairState.COMPLETED, 1, 0, 0)
    assert store.claim(10) == []


def test_scheduler_of_a_resource_is_repaired_without_its_owner(schedules):
    [tick] = fail_hours(schedules, 1, of=owner())
    repair(schedules)
    assert work(schedules) == tick


def test_new_run_uses_the_current_definition_and_does_not_count_toward_the_limit(schedules, store):
    fail_hours(schedules, 1, limit=2)
    schedules.define(job=new_job(data=b"corrected"), every_ms=HOUR, limit=2)
    repair(schedules, from_start=True)
    schedules.after(SECOND)
    delivery = store.start()
    assert delivery.data == b"corrected"
    store.settle(complete(delivery))
    assert schedules.get().health.last_result == State.COMPLETED
    assert schedules.get().run_count == 1


def test_repair_of_an_old_failure_uses_the_corrected_definition(schedules, store):
    fail_hours(schedules, 1, limit=1)
    schedules.define(job=new_job(data=b"corrected"), every_ms=HOUR, limit=1)
    schedules.after(8 * DAY, 8 * DAY)
    store.prune_all()
    repair(schedules)
    schedules.after(SECOND)
    assert store.start().data == b"corrected"


def test_marked_flows_outlive_the_limit_of_their_history(schedules, store):
    graphs.store_template(store, "nightly", graphs.step("load"))
    ticks = fail_hours(schedules, 2, job=None, flow=FlowTarget("nightly", history=(1, 2)))
    repair(schedules, keep_going=True, include=(Inclusion.MANUAL,))
    schedules.after(SECOND)
    first = store.start()
    for _ in range(3):
        schedules.trigger()
        store.settle(fail(store.start()))
    store.prune_all()
    store.settle(complete(first))
    assert work(schedules) == ticks[-1]


def test_repair_of_an_older_tick_does_not_end_an_overdue_period(schedules):
    ticks = fail_hours(schedules, 3)
    repair(schedules, to_ms=ticks[1])
    work(schedules)
    health = schedules.get().health
    assert health.overdue
    assert health.consecutive_failures == 3


@pytest.mark.parametrize("concurrency", [Concurrency.ALLOW, Concurrency.COALESCE])
def test_other_policies_ignore_the_run_of_a_repair(schedules, store, concurrency):
    [tick] = fail_hours(schedules, 1, concurrency_policy=concurrency)
    repair(schedules)
    schedules.after(SECOND)
    schedules.after(HOUR, HOUR)
    assert [delivery.tick_at_ms for delivery in store.claim(10)] == [tick, tick + HOUR]


def test_repair_waits_for_a_backfill_under_forbid(schedules, store):
    [tick] = fail_hours(schedules, 1, concurrency_policy=Concurrency.FORBID)
    schedules.send(TriggerScheduler("s", tick_at_ms=tick - DAY))
    repair(schedules)
    schedules.after(SECOND)
    assert schedules.get().health.repair.message == "an unfinished backfill"
    [backfill] = store.claim(10)
    store.settle(complete(backfill))
    assert work(schedules) == tick


async def fail_one_hour(api, *steps):
    job = {"queue": "q", "name": "charge", "policy": {"max_attempts": 1}}
    await api.call(
        "UpsertScheduler",
        scheduler={"name": "s", "spec": {"schedule": {"cron": "@manual"}, "job": job}},
    )
    await api.call("TriggerScheduler", name="s", tick_at_ms=START_MS - HOUR)
    [delivery] = await api.claim(1, "q")
    if steps:
        lease = {"job_id": delivery.job_id, "lease_token": delivery.lease_token}
        await api.call("SaveSteps", steps=[lease | step for step in steps])
    await api.settle(delivery, "FAIL", non_retryable=True, discarded_failures=["charge"])


async def test_compensated_run_is_retried_only_on_request(api):
    await fail_one_hour(api, *COMPENSATED_STEPS)
    [planned] = (await api.call("RepairScheduler", name="s")).ticks
    assert planned.reason == "it may have undone its work; add --include compensated"
    assert await api.work(queue="q") == []
    await api.call("RepairScheduler", name="s", include=["REPAIR_INCLUSION_COMPENSATED"])
    await api.engine.advance(SECOND)
    assert await api.work(queue="q") == ["charge"]


async def test_removed_job_that_saved_steps_needs_a_new_run(api):
    await fail_one_hour(api, COMPENSATED_STEPS[0])
    [tick] = (await api.call("ListTicks", name="s")).ticks
    await api.call("DeleteJob", job_id=tick.run_id)
    [planned] = (await api.call("RepairScheduler", name="s")).ticks
    assert planned.reason == "its run has been removed; --from-start would start a new run"
    assert (await api.call("RepairScheduler", name="s", from_start=True)).selected_count == 1


async def repair_status(api):
    return (await api.call("GetScheduler", name="s")).scheduler.health.repair


async def test_maintenance_pauses_a_repair(api):
    await fail_one_hour(api)
    await api.call("TriggerScheduler", name="s", tick_at_ms=START_MS - 1)
    await api.work(fail=["charge"], queue="q")
    await api.call("RepairScheduler", name="s")
    await api.engine.settle()
    assert await api.work(queue="q") == ["charge"]
    await api.call("SetMaintenance", enabled=True)
    await api.engine.advance(10 * SECOND)
    assert [job.state for job in await api.stored()] == [State.COMPLETED, State.FAILED]
    assert (await repair_status(api)).waits_for == "the end of maintenance mode"
    await api.call("SetMaintenance", enabled=False)
    await api.engine.advance(2 * SECOND)
    assert await api.work(queue="q") == ["charge"]
    assert (await repair_status(api)).waits_for == ""


async def test_repair_says_that_it_waits_for_disk_space(api, monkeypatch):
    await fail_one_hour(api)
    await api.call("RepairScheduler", name="s")
    with monkeypatch.context() as patch:
        patch.setattr(type(api.store.database), "has_capacity", lambda _: False)
        assert (await repair_status(api)).waits_for == "free disk space"


@pytest.mark.parametrize(
    ("period", "message"),
    [
        ({"from_at_ms": 5, "to_at_ms": 5}, "to_at_ms: is exclusive and must be later than 5"),
        ({"from_at_ms": START_MS + 1}, "from_at_ms: must not be in the future"),
        ({"from_at_ms": -1}, "from_at_ms: must be"),
    ],
)
async def test_invalid_range_marks_nothing(api, period, message):
    await fail_one_hour(api)
    before = api.store.export()["ticks"]
    with pytest.raises(status.Failure) as raised:
        await api.call("RepairScheduler", name="s", **period)
    assert raised.value.status.message.startswith(message)
    assert api.store.export()["ticks"] == before


def test_repair_of_a_failed_backfill_of_the_newest_tick_ends_the_failures(schedules, store):
    [tick_ms] = fail_hours(schedules, 1)
    schedules.send(TriggerScheduler("s", tick_at_ms=tick_ms))
    store.settle(fail(store.start()))
    repair(schedules)
    work(schedules)
    assert schedules.get().health.consecutive_failures == 0


def test_schedule_with_two_ticks_per_day_repairs_each_of_them(schedules):
    first_ms = schedules.define(job=ONE_TRY, cron="0 2 * * *").next_tick_at_ms
    schedules.after(first_ms - schedules.store.now_ms, DAY)
    schedules.store.settle(fail(schedules.store.start()))
    schedules.define(job=ONE_TRY, cron="0 2,4 * * *")
    schedules.after(2 * HOUR, HOUR)
    schedules.store.settle(complete(schedules.store.start()))
    assert repair(schedules).selected == 1


def test_plan_lists_the_ticks_between_a_backup_and_its_restore_but_never_runs_them(
    schedules, store
):
    first_ms = schedules.define(every_ms=HOUR).next_tick_at_ms
    store.clock.advance(3 * HOUR)
    opening = store.reopen()
    store.store.finish_restore(opening, store.now_ms)
    [planned] = repair(schedules, include=tuple(Inclusion)).ticks
    assert (planned.tick.at_ms, planned.tick.count) == (first_ms, 3)
    assert planned.tick.outcome is Outcome.UNKNOWN
    assert planned.action is Action.NONE


def test_repair_stops_if_its_queue_is_full_and_works_once_there_is_room(schedules, store):
    [tick] = fail_hours(schedules, 1)
    store.send(configure(max_jobs=1))
    store.add_one(name="other")
    repair(schedules, from_start=True)
    schedules.after(SECOND)
    assert progress(schedules) == (RepairState.STOPPED, 0, 1, 0)
    [other] = store.claim(10)
    assert other.name == "other"
    store.settle(complete(other))
    repair(schedules, from_start=True)
    assert work(schedules) == tick


def test_repair_stops_if_its_template_has_been_deleted(billing, schedules, store):
    repair(schedules, from_start=True)
    store.send(DeleteTemplate("billing", force=True))
    billing.live_until(at(2, 10))
    assert progress(schedules) == (RepairState.STOPPED, 0, 1, 0)
    assert billing.outcomes() == ["failed"]
    assert billing.invoiced == []


@rule("8.5")
def test_unexpected_error_stops_the_repair_but_not_the_schedule(billing, schedules, monkeypatch):
    def broken(*_):
        raise KeyError("injected")

    repair(schedules)
    with monkeypatch.context() as patch:
        patch.setattr(repair_plans.Planner, "decide", broken)
        billing.live_until(at(3, 9))
    assert schedules.get().health.repair.state is RepairState.STOPPED
    assert billing.invoiced == [3]
    billing.repair()
    assert billing.invoiced == [3, 2]


def test_repair_continues_if_other_schedulers_use_up_a_transaction(schedules, store, monkeypatch):
    [tick] = fail_hours(schedules, 1)
    other = schedules.define("other", job=new_job("other"), limit=1)
    repair(schedules)
    monkeypatch.setattr("anvilmq_broker.store.handlers.schedulers.firing.MAX_WORK", 1)
    store.clock.advance(SECOND)
    schedules.fire(other.uid, schedules.get().uid)
    assert store.claim(10) == []
    assert work(schedules) == tick


@pytest.mark.parametrize("from_start", [False, True])
def test_runs_that_the_plan_does_not_examine_are_repaired(billing, monkeypatch, from_start):
    monkeypatch.setattr(repair_plans, "_MAX_PLANNED_JOBS", 1)
    billing.fail_until(at(3, 9))
    plan = billing.repair(from_start=from_start)
    action = Action.START if from_start else Action.RETRY
    assert [planned.action for planned in plan.ticks] == [action, action]
    assert billing.invoiced == [2, 3]


def test_removed_flow_that_the_plan_does_not_examine_is_refused_at_its_turn(
    billing, schedules, store, monkeypatch
):
    monkeypatch.setattr(repair_plans, "_MAX_PLANNED_JOBS", 1)
    billing.fail_until(at(3, 9))
    store.send(DeleteJob(billing.history().ticks[0].run))
    billing.repair()
    assert billing.invoiced == [2]
    assert progress(schedules) == (RepairState.STOPPED, 1, 1, 0)


def test_range_with_too_many_records_is_neither_repaired_nor_marked(billing, store, monkeypatch):
    monkeypatch.setattr(tick_ranges, "MAX_RECORDS", 1)
    billing.fail_until(at(3, 9))
    before = store.rows()
    assert repair(billing.schedules).reason == "INVALID_FIELD"
    assert store.send(MarkTicksDone("s", at(2), at(3, 9))).reason == "INVALID_FIELD"
    assert store.rows() == before


def test_tick_whose_retry_is_refused_is_left_out(schedules, store):
    fail_hours(schedules, 1, job=new_job(key="k", singleton=True, policy=policy(max_attempts=1)))
    store.add_one(key="k", singleton=True)
    plan = repair(schedules)
    assert plan.selected == 0
    assert "--from-start" in plan.ticks[0].reason


def test_run_in_a_queue_that_the_caller_may_not_use_is_left_out(schedules, store):
    fail_hours(schedules, 1)
    schedules.define(every_ms=HOUR, job=new_job("team"))
    assert repair(schedules, may_retry=["team"], from_start=True).selected == 0
    schedules.after(SECOND)
    assert store.claim(10, "team") == []


def test_cancelling_has_no_effect_before_or_after_a_repair(billing, schedules):
    assert schedules.send(CancelRepair("s")).repair is None
    billing.repair()
    schedules.send(CancelRepair("s"))
    assert progress(schedules) == (RepairState.COMPLETED, 1, 0, 0)


def test_started_run_of_a_cancelled_repair_outlasts_several_turns(billing, schedules, store):
    billing.edit(concurrency_policy=Concurrency.FORBID)
    repair(schedules)
    schedules.after(SECOND)
    running = store.start()
    schedules.send(CancelRepair("s"))
    billing.live_until(at(3, 2))
    billing.live_until(at(3, 3))
    assert billing.invoiced == []
    store.settle(complete(running))
    billing.live_until(at(3, 4))
    assert billing.outcomes() == ["completed", "completed"]
