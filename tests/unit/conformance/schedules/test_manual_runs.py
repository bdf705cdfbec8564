"""Work that people did by hand is not repeated."""

import pytest

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.flows.parameters import Parameter
from anvilmq_broker.domain.messages.flows import RetryFlow
from anvilmq_broker.domain.messages.jobs import DeleteJob
from anvilmq_broker.domain.messages.repairs import (
    Action,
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
    UpsertScheduler,
)
from anvilmq_broker.domain.messages.templates import RunTemplate, TemplateSpec, UpsertTemplate
from anvilmq_broker.domain.messages.tick_history import (
    MarkTicksDone,
    Outcome,
    TickSource,
)
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.schedules import localtime, timings
from anvilmq_broker.domain.state import Concurrency
from tests.support import graphs
from tests.support.bundles import QUEUE, complete, fail, new_job
from tests.support.rules import rule
from tests.support.trees import flat, node
from tests.unit.conformance.schedules.billing import NOT_RUN, Billing, at
from tests.unit.conformance.scheduling import DAY, SECOND, spec

pytestmark = rule("6.18")

ROUTES = {
    "trigger": lambda billing: billing.schedules.trigger(),
    "exact time": lambda billing: billing.run_template(run_time_ms=at(2, 2)),
    "date": lambda billing: billing.run_template(run_time_ms=at(2), parameters_json='{"batch":5}'),
    "edited rerun": lambda billing: billing.run_template(
        repeats=billing.history().ticks[0].run, run_time_ms=at(2, 2), parameters_json='{"batch":1}'
    ),
}
every_route = pytest.mark.parametrize("start", ROUTES.values(), ids=list(ROUTES))


@every_route
def test_day_is_left_out_but_is_not_completed(billing, store, start):
    run = start(billing)
    run_id = ids.encode(run.created_ms, run.number)
    assert f"manual run {run_id} may have done its work" in billing.plan().ticks[0].reason
    billing.live_until(at(3, 9))
    store.send(DeleteJob(run))
    reasons, _ = billing.retry_by_filter()
    assert run_id in reasons["TICK_HAS_OTHER_RUN"]
    assert billing.repair().ticks[0].reason.endswith("add --include manual")
    assert billing.invoiced == [2, 3]
    assert billing.outcomes() == ["failed", "completed"]
    billing.repair(include=(Inclusion.MANUAL,))
    assert billing.invoiced == [2, 3, 2]


@every_route
def test_filter_completes_a_day_once_if_its_manual_run_also_failed(billing, start):
    start(billing)
    billing.work(fail)
    assert "may have done its work" in billing.plan().ticks[0].reason
    for _ in range(2):
        billing.retry_by_filter()
        billing.work()
    assert billing.invoiced == [2]
    assert billing.plan().selected == 0


@every_route
def test_record_follows_a_retry_and_a_removal(billing, store, start):
    run = start(billing)
    billing.work(fail)
    store.send(RetryFlow(run))
    assert [run.outcome for run in billing.history().manual_runs] == [Outcome.UNFINISHED]
    store.send(DeleteJob(run))
    assert [run.outcome for run in billing.history().manual_runs] == [Outcome.CANCELLED]
    assert billing.plan().selected == 0


def test_completion_of_a_tree_is_recorded(billing):
    billing.put_template(flat(node("invoice", data=b'"$(run.date)"')))
    billing.run_template()
    billing.work()
    assert [run.outcome for run in billing.history().manual_runs] == [Outcome.COMPLETED]


@pytest.mark.parametrize(
    "fields",
    [
        {"run_time_ms": at(2, 2), "parameters_json": '{"batch":1}'},
        {"run_time_ms": at(2, 2), "time_zone": "America/New_York"},
        {"run_time_ms": at(1, 1)},
    ],
)
def test_run_with_other_parameters_or_another_date_leaves_the_tick_out(billing, fields):
    run = billing.run_template(**fields)
    billing.work()
    plan = billing.plan()
    assert plan.selected == 0
    assert [manual.ref for manual in plan.manual_runs] == [run]
    assert billing.history().ticks[0].manual_run == run


def with_period(schedules, value, **fields):
    """Return a schedule that gives its runs a parameter, and has failed on 2 and 3 April."""
    billing = Billing(schedules)
    nodes = graphs.template_nodes(graphs.step("invoice", data="$(run.date)"))
    billing.store.send(UpsertTemplate("billing", TemplateSpec(nodes, [Parameter("period", 1)])))
    billing.edit(flow=FlowTarget("billing", f'{{"period":"{value}"}}'), **fields)
    billing.fail_until(at(3, 12))
    billing.live_until(at(6, 12))
    return billing


@pytest.mark.parametrize(
    ("value", "given", "time_zone"),
    [
        ("$(run.date)", "2040-04-03", ""),
        ("$(run.date)", "2040-04-03", "America/Los_Angeles"),
        ("2040-04-02/$(run.date).csv", "2040-04-02/2040-04-03.csv", ""),
        ("$(run.time)", "2040-04-03T02:00:00.000Z", ""),
        ("$(run.date)", "2040-13-45", ""),
    ],
)
def test_run_for_one_date_concerns_every_earlier_tick(schedules, value, given, time_zone):
    billing = with_period(schedules, value, time_zone=time_zone)
    billing.run_template(parameters_json=f'{{"period":"{given}"}}')
    billing.work()
    assert [planned.action for planned in billing.plan().ticks[:2]] == [Action.NONE, Action.NONE]
    reasons, _ = billing.retry_by_filter()
    assert list(reasons) == ["TICK_HAS_OTHER_RUN"]


def test_marking_the_day_that_was_run_by_hand_lets_a_repair_do_the_others(billing, store):
    billing.fail_until(at(4, 9))
    billing.run_template(run_time_ms=at(3))
    billing.work()
    store.send(MarkTicksDone("s", at(3), at(4)))
    billing.repair(include=(Inclusion.MANUAL,))
    assert billing.invoiced == [3, 2, 4]


def test_template_run_is_not_recorded_while_every_tick_is_done(billing):
    billing.repair()
    billing.run_template()
    assert billing.history().manual_runs == []


@pytest.mark.parametrize("keep_going", [False, True])
def test_new_manual_run_stops_a_repair_at_a_tick_that_it_concerns(billing, schedules, keep_going):
    billing.fail_until(at(3, 9))
    schedules.send(RepairScheduler("s", RepairOptions(0, keep_going=keep_going)))
    billing.advance_to(at(3, 10))
    schedules.trigger()
    for minute in range(1, 4):
        billing.live_until(at(3, 10, minute))
    assert sorted(billing.invoiced) == [2, 3]
    repair = schedules.get().health.repair
    assert (repair.state, repair.failed_tick_ms) == (RepairState.STOPPED, at(3, 2))
    assert "may have done its work" in repair.failure


def test_run_for_a_date_with_several_ticks_is_listed(schedules):
    billing = with_period(schedules, "$(run.date)", cron="0 0,6 * * *")
    run = billing.run_template(parameters_json='{"period":"2040-04-03"}')
    assert [(manual.ref, manual.tick_ms) for manual in billing.plan().manual_runs] == [(run, 0)]


@pytest.mark.parametrize("run_time_ms", [at(4), at(4, 2)])
def test_run_ahead_of_an_outage_concerns_only_the_ticks_before_it(billing, run_time_ms):
    billing.run_template(run_time_ms=run_time_ms)
    billing.work()
    billing.miss_until(at(5, 9))
    billing.repair(include=NOT_RUN)
    assert billing.invoiced == [4, 3, 4, 5]


def test_schedule_still_fires_a_tick_that_was_run_ahead(billing):
    billing.run_template(run_time_ms=at(3, 1))
    billing.live_until(at(3, 9))
    assert billing.invoiced == [3, 3]


def test_run_of_an_application_leaves_the_tick_out_until_it_is_included(billing):
    run = billing.run_template()
    billing.work()
    assert billing.plan().selected == 0
    [planned] = billing.plan(include=(Inclusion.MANUAL,)).ticks
    assert planned.action is Action.RETRY
    assert f"run {ids.encode(run.created_ms, run.number)} may have done" in planned.reason


def test_filter_retries_the_failed_runs_of_an_application(billing):
    for _ in range(2):
        billing.run_template()
    billing.work(fail)
    billing.backfill(at(2, 2))
    billing.work()
    reasons, warnings = billing.retry_by_filter()
    assert list(reasons) == ["TICK_COMPLETED"]
    assert "it is a manual run" in warnings[0]
    billing.work()
    assert billing.invoiced == [2, 2, 2]


def test_runs_of_an_application_displace_no_trigger(billing, schedules, monkeypatch):
    monkeypatch.setattr(retention, "MANUAL_RUNS_KEPT", 3)
    monkeypatch.setattr(retention, "PLAIN_RUNS_KEPT", 1, raising=False)
    trigger = schedules.trigger()
    *_, newest = [billing.run_template() for _ in range(3)]
    assert [run.ref for run in billing.history().manual_runs] == [newest, trigger]


@pytest.fixture
def waiting(billing, schedules):
    """Provide the delivery of a repair's run, for which the tick of 3 April is waiting."""
    billing.edit(concurrency_policy=Concurrency.FORBID)
    schedules.send(RepairScheduler("s", RepairOptions(0)))
    billing.advance_to(at(2, 10))
    [delivery] = billing.store.claim(1)
    billing.advance_to(at(3, 9))
    return delivery


@pytest.mark.parametrize("is_finished", [False, True])
def test_waiting_tick_runs_once_if_someone_backfills_it(billing, store, waiting, is_finished):
    billing.backfill(at(3, 2))
    if is_finished:
        billing.work()
    store.settle(complete(waiting))
    billing.live_until(at(3, 10))
    billing.live_until(at(4, 2))
    assert billing.invoiced == [3, 4]
    assert billing.outcomes() == ["completed", "completed", "completed"]
    assert billing.plan(include=NOT_RUN).selected == 0


@pytest.mark.parametrize(("settle", "invoiced"), [(complete, [3, 3]), (fail, [3])])
def test_run_now_does_not_stop_a_waiting_tick(billing, store, waiting, settle, invoiced):
    billing.schedules.trigger()
    billing.work(settle)
    store.settle(complete(waiting))
    billing.live_until(at(3, 10))
    assert billing.invoiced == invoiced


def preview_trigger(billing):
    return billing.store.send(TriggerScheduler("s", dry_run=True)).warnings


def preview_template(billing, **fields):
    fields = {"run_time_ms": at(2, 2)} | fields
    return billing.store.send(RunTemplate("billing", dry_run=True, **fields)).warnings


def preview_rerun(billing):
    first_run = billing.schedules.get().last_run
    return preview_template(billing, repeats=first_run)


@pytest.mark.parametrize("preview", [preview_trigger, preview_rerun])
def test_manual_run_warns_if_its_day_is_running_or_done(billing, preview):
    assert not any("may repeat" in warning for warning in preview(billing))
    billing.backfill(at(2, 2))
    assert preview(billing)[0].endswith("because it is still in progress.")
    billing.work()
    [warning] = preview(billing)
    assert warning.endswith("the tick of s at 2040-04-02T02:00:00+00:00, because it is done.")
    assert billing.invoiced == [2]
    assert billing.history().manual_runs == []


def test_second_trigger_names_the_first(billing, store):
    first = store.send(TriggerScheduler("s"))
    _, warning = store.send(TriggerScheduler("s")).warnings
    assert ids.encode(first.run.created_ms, first.run.number) in warning


def test_triggers_before_the_first_tick_concern_no_tick(schedules):
    billing = Billing(schedules, "0 2 20 * *")
    schedules.trigger()
    billing.work()
    (warning,) = preview_trigger(billing)
    assert warning.endswith("of s already has the date 2040-04-02.")
    billing.fail_until(at(21))
    assert billing.plan().selected == 1


def fail_after_a_step(schedules):
    billing = Billing(schedules)
    invoice = graphs.step("invoice", "charge", data="$(run.date)")
    billing.put_template(graphs.template_nodes(graphs.step("charge"), invoice))
    billing.advance_to(at(2, 9))
    billing.store.settle(complete(billing.store.start()))
    billing.work(fail)
    return "these completed steps would run again: 'charge'. To resume it instead, use"


def overlap_under_forbid(schedules):
    billing = Billing(schedules)
    billing.edit(concurrency_policy=Concurrency.FORBID)
    billing.advance_to(at(2, 9))
    return "A run of s is unfinished, and its policy is Forbid."


@pytest.mark.parametrize("prepare", [fail_after_a_step, overlap_under_forbid])
def test_run_now_is_refused_only_if_its_caller_can_be_asked(schedules, store, prepare):
    objection = prepare(schedules)
    last_run = schedules.get().last_run
    refusal = store.send(TriggerScheduler("s", strict=True))
    assert refusal.reason == "JOB_STATE"
    assert objection in refusal.message
    assert refusal.message.endswith("use --force.")
    assert schedules.get().last_run == last_run
    assert objection in store.send(TriggerScheduler("s", strict=True, dry_run=True)).warnings[-1]
    started = store.send(TriggerScheduler("s"))
    assert started.run == schedules.get().last_run != last_run
    assert objection in started.warnings[-1]


def test_run_now_needs_no_consent_after_a_failure_without_completed_steps(billing, store):
    assert store.send(TriggerScheduler("s", strict=True)).run == billing.schedules.get().last_run


def test_trigger_with_other_inputs_repeats_no_earlier_one(schedules, store):
    Billing(schedules, "0 2 20 * *")
    schedules.trigger()
    assert store.send(TriggerScheduler("s", parameters_json='{"batch":1}')).warnings == ()


def test_only_trigger_before_the_first_tick_is_retried_without_a_warning(schedules, store):
    billing = Billing(schedules, "0 2 20 * *")
    run = schedules.trigger()
    billing.work(fail)
    assert not store.send(RetryFlow(run)).warnings


def test_scheduler_that_never_fires_is_triggered_without_warnings(schedules, store):
    billing = Billing(schedules, "0 2 20 * *")
    store.send(SuspendScheduler("s", suspended=True))
    schedules.trigger()
    billing.live_until(at(5))
    assert preview_trigger(billing) == ()


@pytest.mark.usefixtures("waiting")
def test_manual_run_warns_that_its_tick_is_waiting(billing):
    warning, _ = preview_trigger(billing)
    assert warning.endswith("because it is waiting for its regular run.")


def test_manual_run_warns_that_a_repair_will_run_its_tick(billing, schedules):
    schedules.send(RepairScheduler("s", RepairOptions(0)))
    [warning] = preview_trigger(billing)
    assert warning.endswith("because it is waiting for its turn in a repair.")


def test_retry_warns_that_a_repair_will_start_its_tick_again(billing, schedules, store):
    schedules.send(RepairScheduler("s", RepairOptions(0, from_start=True)))
    _, warnings = billing.retry_by_filter(dry_run=True)
    assert "a repair will start a new run" in warnings[0]
    assert store.send(MarkTicksDone("s", at(2), at(3))).ticks[0].warning == ""


@pytest.mark.parametrize("run_time_ms", [at(2, 2), at(3)])
def test_template_run_with_a_time_recommends_a_backfill(billing, run_time_ms):
    assert preview_template(billing, run_time_ms=run_time_ms)[-1] == (
        "This run does not count for a tick of scheduler s. To do a tick's work, use "
        "`anvilmq schedule backfill s` instead."
    )


def test_template_run_for_a_later_date_names_the_tick_that_will_run(billing):
    assert preview_template(billing, run_time_ms=at(3))[0] == (
        "This run may repeat the work of the tick of s at 2040-04-03T02:00:00+00:00, "
        "because the schedule will still run it."
    )


def test_template_run_without_a_time_or_a_scheduler_gets_no_warning(billing, schedules):
    assert preview_template(billing, run_time_ms=0) == ()
    schedules.send(DeleteScheduler("s"))
    assert preview_template(billing) == ()


@rule("6.9")
def test_warning_names_no_scheduler_that_the_caller_may_not_use(billing, store):
    nightly = spec(cron="0 2 * * *", job=None, flow=FlowTarget("billing"), description="edited")
    store.send(UpsertScheduler("s", nightly, allowed=[QUEUE]))
    billing.put_template(graphs.template_nodes(graphs.step("invoice", job={"queue": "team"})))
    assert preview_template(billing, allowed=["team"]) == ()


def test_template_run_splits_a_suspension_at_its_own_start(billing, schedules):
    billing.repair()
    schedules.send(SuspendScheduler("s", True))
    billing.advance_to(at(4, 9))
    billing.run_template()
    billing.live_until(at(6, 9))
    schedules.send(SuspendScheduler("s", False))
    plan = billing.plan(at(3), include=NOT_RUN)
    assert [(one.tick.count, one.action) for one in plan.ticks] == [
        (2, Action.NONE),
        (2, Action.START),
    ]


def test_template_run_counts_while_a_healthy_schedule_is_suspended(billing, schedules):
    billing.repair()
    schedules.send(SuspendScheduler("s", True))
    billing.live_until(at(3, 9))
    billing.run_template(run_time_ms=at(3))
    billing.live_until(at(4, 9))
    schedules.send(SuspendScheduler("s", False))
    billing.repair(include=NOT_RUN)
    assert billing.invoiced == [2, 3, 4]


def test_failed_trigger_is_named(billing, schedules):
    billing.advance_to(at(3, 1))
    run = schedules.trigger()
    billing.work(fail)
    named = [(manual.ref, manual.outcome) for manual in billing.plan().manual_runs]
    assert named == [(run, Outcome.FAILED)]


def test_trigger_covers_only_the_tick_of_its_interval(schedules):
    billing = Billing(schedules, "0 * * * *")
    billing.fail_until(at(2, 2, 30))
    schedules.trigger()
    billing.work()
    billing.fail_until(at(2, 3))
    actions = [planned.action for planned in billing.plan().ticks]
    assert actions == [Action.RETRY, Action.NONE, Action.RETRY]


def test_run_with_the_parameters_of_another_scheduler_is_recorded_too(billing, schedules):
    schedules.define("other", cron="0 2 * * *", job=None, flow=FlowTarget("billing", '{"batch":1}'))
    run = billing.run_template(run_time_ms=at(2, 2), parameters_json='{"batch":1}')
    assert [manual.ref for manual in billing.history().manual_runs] == [run]


def test_day_that_was_run_during_a_suspension_is_cut_out_of_its_range(billing, schedules):
    schedules.send(SuspendScheduler("s", True))
    billing.live_until(at(5, 9))
    schedules.trigger()
    billing.live_until(at(7, 9))
    schedules.send(SuspendScheduler("s", False))
    billing.repair(include=NOT_RUN)
    assert billing.invoiced == [5, 2, 3, 4, 6, 7]


def test_filter_retries_an_extra_run_of_a_day_that_was_already_done(billing, schedules):
    billing.repair()
    schedules.trigger()
    billing.work(fail)
    assert billing.retry_by_filter() == ({}, [])
    billing.work()
    assert billing.invoiced == [2, 2]


def test_records_are_limited_and_go_with_their_scheduler(billing, schedules, store, monkeypatch):
    monkeypatch.setattr(retention, "MANUAL_RUNS_KEPT", 2)
    _, second, third = [schedules.trigger() for _ in range(3)]
    assert [run.ref for run in billing.history().manual_runs] == [third, second]
    billing.edit("0 4 * * *")
    schedules.send(DeleteScheduler("s"))
    assert store.rows()["manual_runs"] == []
    assert store.rows()["past_timings"] == []


def test_only_a_backfill_runs_a_marked_tick(billing, store):
    assert store.send(MarkTicksDone("s", at(2), at(3), "by hand")).marked == 1
    [tick] = billing.history().ticks
    assert (tick.outcome, tick.source, tick.message) == (
        Outcome.COMPLETED,
        TickSource.MARKED,
        "by hand",
    )
    assert list(billing.retry_by_filter()[0]) == ["TICK_COMPLETED"]
    assert billing.repair(include=tuple(Inclusion)).ticks[0].reason == "it is marked as done"
    assert billing.invoiced == []
    billing.backfill(at(2, 2))
    billing.work()
    assert billing.invoiced == [2]


def test_marking_splits_an_old_range_and_updates_the_daily_counts(billing, store):
    billing.miss_until(at(6, 9))
    billing.edit("@manual")
    billing.live_until(at(20))
    store.prune_all()
    assert store.send(MarkTicksDone("s", at(4), at(6))).marked == 2
    days = billing.history(day_count=4).days
    assert [(day.completed, day.missed) for day in days] == [(0, 1), (1, 0), (1, 0), (0, 1)]
    billing.repair(include=NOT_RUN)
    assert billing.invoiced == [2, 3, 6]


def test_marking_leaves_out_the_run_of_a_repair_and_spares_its_later_ticks(billing, schedules):
    billing.fail_until(at(3, 9))
    schedules.send(RepairScheduler("s", RepairOptions(0)))
    billing.advance_to(at(3, 10))
    result = schedules.send(MarkTicksDone("s", at(2), at(9)))
    assert (result.marked, result.unfinished) == (1, 1)
    billing.work()
    billing.live_until(at(4, 9))
    assert billing.invoiced == [2, 4]


def test_dry_run_and_unauthorized_caller_mark_nothing(billing, store):
    assert store.send(MarkTicksDone("s", at(2), at(3), dry_run=True)).marked == 1
    assert store.send(MarkTicksDone("s", at(2), at(3), allowed=["other"])).reason == "SCOPE_MISSING"
    assert billing.outcomes() == ["failed"]


def test_rerun_of_a_failed_manual_run_is_a_manual_run_too(billing):
    first = ROUTES["edited rerun"](billing)
    billing.work(fail)
    billing.run_template(repeats=first, run_time_ms=at(2, 2), parameters_json='{"batch":2}')
    billing.work()
    assert billing.plan().selected == 0


@rule("6.9")
@pytest.mark.parametrize("batch", [5, 1], ids=["unchanged", "edited"])
def test_rerun_by_a_caller_who_may_not_use_the_scheduler_hides_no_tick(billing, store, batch):
    failed = billing.history().ticks[0].run
    billing.edit(flow=None, job=new_job("private"))
    rerun = {"repeats": failed, "run_time_ms": at(2, 2), "parameters_json": f'{{"batch":{batch}}}'}
    billing.run_template(**rerun, allowed=[QUEUE])
    billing.work()
    assert billing.outcomes() == ["failed"]
    assert billing.plan(from_start=True).selected == 1


@rule("6.9")
def test_rerun_of_a_run_that_the_caller_may_not_see_changes_no_record(billing):
    failed = billing.history().ticks[0].run
    billing.put_template(graphs.template_nodes(graphs.step("invoice", job={"queue": "team"})))
    billing.run_template(repeats=failed, run_time_ms=at(2, 2), allowed=["team"])
    assert billing.outcomes() == ["failed"]


def test_run_over_a_year_ahead_does_the_work_of_no_tick(billing):
    far_ahead_ms = at(2, 2) + 400 * DAY
    billing.run_template(run_time_ms=far_ahead_ms)
    billing.work()
    billing.miss_until(far_ahead_ms - SECOND)
    billing.fail_until(far_ahead_ms)
    assert billing.plan(far_ahead_ms).selected == 1


def test_rerun_of_the_run_that_completed_a_tick_says_so(billing):
    billing.live_until(at(3, 9))
    completed = billing.history().ticks[0].run
    [warning] = preview_template(billing, repeats=completed, run_time_ms=at(3, 2))
    assert warning.endswith("because it is done.")


@rule("6.9")
def test_run_by_a_caller_who_may_not_use_the_scheduler_hides_no_tick(billing, store):
    nightly = spec(cron="0 2 * * *", job=None, flow=FlowTarget("billing"), description="edited")
    store.send(UpsertScheduler("s", nightly, allowed=[QUEUE]))
    billing.put_template(graphs.template_nodes(graphs.step("invoice", job={"queue": "team"})))
    assert billing.run_template(run_time_ms=at(2, 2), allowed=["team"]) is not None
    assert billing.plan(from_start=True).selected == 1


def test_run_starts_although_the_time_zone_of_a_scheduler_is_missing(billing, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(localtime, "available_timezones", lambda: frozenset({"Etc/UTC"}))
        localtime.refresh_zone_names()
        timings.clear_cache()  # An earlier test may have parsed the same schedule.
        billing.edit(time_zone="Europe/Berlin")
        billing.run_template(run_time_ms=at(2, 2))
    localtime.refresh_zone_names()
    billing.work()
    assert billing.invoiced == [2]
