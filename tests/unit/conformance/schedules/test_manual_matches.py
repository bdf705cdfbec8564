"""A manual run keeps no other run from doing work that it has not done itself."""

import json

import pytest

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.flows.parameters import Parameter
from anvilmq_broker.domain.messages.admin import BulkAction, BulkBatch
from anvilmq_broker.domain.messages.jobs import CancelJob, DeleteJob, JobFilter
from anvilmq_broker.domain.messages.repairs import Action, RepairOptions, RepairScheduler
from anvilmq_broker.domain.messages.schedulers import FlowTarget, TriggerScheduler
from anvilmq_broker.domain.messages.templates import TemplateSpec, UpsertTemplate
from anvilmq_broker.domain.state import State
from tests.support import graphs
from tests.support.bundles import QUEUE, complete, configure, fail, new_job, policy
from tests.support.rules import rule
from tests.support.trees import flat, node
from tests.unit.conformance.schedules.billing import Billing, at
from tests.unit.conformance.scheduling import SECOND

pytestmark = rule("6.18")

TARGETS = {
    "job": {"flow": None, "job": new_job(data=b'"02"', policy=policy(max_attempts=1))},
    "flow": {},
}
every_target = pytest.mark.parametrize("target", TARGETS.values(), ids=list(TARGETS))


def fail_by_hand(billing, start=None):
    billing.advance_to(billing.store.now_ms + SECOND)
    run = start() if start else billing.schedules.trigger()
    billing.work(fail)
    return run


def own_run(billing):
    return billing.history().ticks[0].run


@every_target
@pytest.mark.parametrize("end", [CancelJob, DeleteJob])
@pytest.mark.parametrize("ends_first", [True, False])
def test_filter_retries_the_replacement_of_a_cancelled_run(schedules, target, end, ends_first):
    billing = Billing(schedules)
    billing.edit(**target)
    billing.advance_to(at(2, 9))
    first = own_run(billing)
    if ends_first:
        billing.store.send(end(first))
        fail_by_hand(billing)
    else:
        [held] = billing.store.claim(1)
        fail_by_hand(billing)
        billing.advance_to(billing.store.now_ms + SECOND)
        billing.store.send(CancelJob(first))
        billing.store.settle(fail(held))
    reasons, [warning] = billing.retry_by_filter()
    assert reasons == {}
    assert f"run {ids.encode(first.created_ms, first.number)} did not complete" in warning
    billing.work()
    assert billing.invoiced == [2]


@every_target
def test_filter_retries_only_the_own_run_after_a_failed_manual_run(schedules, target):
    billing = Billing(schedules)
    billing.edit(**target)
    billing.fail_until(at(2, 9))
    manual = fail_by_hand(billing)
    assert billing.retry_by_filter(dry_run=True) == billing.retry_by_filter()
    billing.work()
    assert billing.invoiced == [2]
    assert billing.outcomes() == ["completed"]
    assert billing.store.job(manual).state is State.FAILED


def test_manual_run_stands_for_its_tick_if_only_it_has_completed_steps(schedules, store):
    billing = Billing(schedules)
    charge = graphs.step("charge")
    invoice = graphs.step("invoice", "charge", data="$(run.date)")
    billing.put_template(graphs.template_nodes(charge, invoice))
    billing.fail_until(at(2, 9))
    schedules.trigger()
    store.settle(complete(store.start()))
    billing.work(fail)
    billing.retry_by_filter()
    assert [delivery.name for delivery in store.claim(10)] == ["invoice"]


def test_own_run_that_failed_again_stands_for_its_tick(billing):
    fail_by_hand(billing)
    billing.schedules.send(RepairScheduler("s", RepairOptions(0)))
    billing.fail_until(billing.store.now_ms + SECOND)
    billing.retry_by_filter()
    billing.work()
    assert billing.invoiced == [2]
    assert billing.outcomes() == ["completed"]


def test_own_run_with_completed_steps_stands_for_its_tick(schedules, store):
    billing = Billing(schedules)
    charge = graphs.step("charge")
    invoice = graphs.step("invoice", "charge", data="$(run.date)")
    billing.put_template(graphs.template_nodes(charge, invoice))
    billing.advance_to(at(2, 9))
    store.settle(complete(store.start()))
    billing.work(fail)
    fail_by_hand(billing)
    billing.retry_by_filter()
    assert [delivery.name for delivery in store.claim(10)] == ["invoice"]


def test_removed_manual_run_does_not_stand_for_its_tick(billing, store):
    store.send(DeleteJob(fail_by_hand(billing)))
    assert billing.retry_by_filter()[0] == {}
    billing.work()
    assert billing.outcomes() == ["completed"]


def test_filter_that_does_not_select_the_manual_run_retries_the_own_run(billing, store):
    fail_by_hand(billing, lambda: billing.run_template(run_time_ms=at(2, 2)))
    store.send(BulkBatch(BulkAction.RETRY, JobFilter(scheduler="s", states=[State.FAILED])))
    billing.work()
    assert billing.invoiced == [2]
    assert billing.outcomes() == ["completed"]


def fail_in_another_queue(billing, start):
    billing.edit(flow=None, job=new_job("other", policy=policy(max_attempts=1)))
    billing.advance_to(billing.store.now_ms + SECOND)
    start(billing)
    billing.store.settle(fail(billing.store.start("other")))


RIVALS = {
    "trigger": lambda billing: billing.schedules.trigger(),
    "backfill": lambda billing: billing.backfill(at(2, 2)),
}
FILTERS = {
    "retry": BulkBatch(BulkAction.RETRY, JobFilter(queue=QUEUE, states=[State.FAILED])),
    "redrive": BulkBatch(BulkAction.REDRIVE, JobFilter(queue="dead")),
}


@pytest.fixture
def with_letter(schedules, store):
    """Provide a schedule whose failed job has a dead letter."""
    billing = Billing(schedules)
    store.send(configure(dead_letter_queue="dead"))
    billing.edit(**TARGETS["job"])
    billing.fail_until(at(2, 9))
    return billing


@pytest.mark.parametrize("start", RIVALS.values(), ids=list(RIVALS))
@pytest.mark.parametrize("command", FILTERS.values(), ids=list(FILTERS))
def test_later_failure_outside_a_filter_holds_no_run_back(with_letter, store, start, command):
    fail_in_another_queue(with_letter, start)
    store.send(command)
    with_letter.work()
    assert with_letter.invoiced == [2]


@pytest.mark.parametrize("second", RIVALS.values(), ids=list(RIVALS))
@pytest.mark.parametrize("third", RIVALS.values(), ids=list(RIVALS))
@pytest.mark.parametrize("command", FILTERS.values(), ids=list(FILTERS))
def test_filter_that_misses_the_latest_failure_runs_only_one_of_the_others(
    with_letter, store, second, third, command
):
    fail_by_hand(with_letter, lambda: second(with_letter))
    fail_in_another_queue(with_letter, third)
    store.send(command)
    with_letter.work()
    assert with_letter.invoiced == [2]


def test_redrive_adds_a_removed_job_although_a_later_failure_has_no_letter(with_letter, store):
    store.send(DeleteJob(own_run(with_letter)))
    fail_in_another_queue(with_letter, RIVALS["trigger"])
    store.send(FILTERS["redrive"])
    with_letter.work()
    assert with_letter.invoiced == [2]


def test_redrive_sends_back_only_the_own_run_after_a_failed_manual_run(with_letter, store):
    manual = fail_by_hand(with_letter)
    store.send(FILTERS["redrive"])
    with_letter.work()
    assert with_letter.invoiced == [2]
    assert with_letter.outcomes() == ["completed"]
    assert store.job(manual).state is State.FAILED


def test_repair_retries_the_own_run_after_a_failed_manual_run(billing):
    fail_by_hand(billing)
    [planned] = billing.repair().ticks
    assert "stands for it" not in planned.reason
    assert billing.outcomes() == ["completed"]


def time_in_step(billing):
    billing.put_template(graphs.template_nodes(graphs.step("load", data="$(run.time)")))


def time_in_tree(billing):
    escaped = b'"\\u0024(run.time)"'
    billing.put_template(flat(node("load", data=escaped, policy=policy(max_attempts=1))))


def time_in_header(billing):
    step = graphs.step("load", job={"headers": {"period": "$(run.time)"}})
    billing.put_template(graphs.template_nodes(step))


def time_in_nested_template(billing):
    graphs.store_template(billing.store, "inner", graphs.step("load", data="$(run.time)"))
    billing.put_template(graphs.template_nodes(graphs.step("all", template="inner")))


def time_in_parameter(billing):
    nodes = graphs.template_nodes(graphs.step("load", data="$(params.at)"))
    billing.store.send(UpsertTemplate("billing", TemplateSpec(nodes, [Parameter("at")])))
    billing.edit(flow=FlowTarget("billing", '{"at":"$(run.time)"}'))


def complete_next(store):
    delivery = store.start()
    store.settle(complete(delivery))
    return delivery


@pytest.mark.parametrize(
    "use_time",
    [time_in_step, time_in_tree, time_in_header, time_in_nested_template, time_in_parameter],
)
def test_trigger_with_another_time_as_its_input_only_warns(schedules, store, use_time):
    billing = Billing(schedules)
    use_time(billing)
    billing.fail_until(at(2, 9))
    run = schedules.trigger()
    complete_next(store)
    [planned] = billing.plan().ticks
    assert planned.action is Action.RETRY
    assert f"run {ids.encode(run.created_ms, run.number)} may have done" in planned.reason
    reasons, [warning] = billing.retry_by_filter()
    assert reasons == {}
    assert "may have done its work" in warning


@pytest.mark.parametrize(
    ("run_time_ms", "action"), [(at(2, 2), Action.NONE), (at(2, 3), Action.RETRY)]
)
def test_template_that_uses_its_time_needs_the_exact_time(schedules, store, run_time_ms, action):
    billing = Billing(schedules)
    time_in_step(billing)
    billing.fail_until(at(2, 9))
    billing.run_template(run_time_ms=run_time_ms)
    complete_next(store)
    assert billing.plan().ticks[0].action is action


@pytest.mark.parametrize("run_time_ms", [0, at(2, 3)])
@pytest.mark.parametrize(("hour", "action"), [(2, Action.NONE), (3, Action.RETRY)])
def test_parameter_needs_the_exact_time(schedules, store, run_time_ms, hour, action):
    billing = Billing(schedules)
    time_in_parameter(billing)
    billing.fail_until(at(2, 9))
    given = json.dumps({"at": f"2040-04-02T0{hour}:00:00.000Z"})
    billing.run_template(run_time_ms=run_time_ms, parameters_json=given)
    complete_next(store)
    assert billing.plan().ticks[0].action is action


@pytest.mark.parametrize(
    "fields",
    [
        {"data": "$$(run.time)"},
        {"job": {"custom_id": "invoice-$(run.time)"}},
        {"job": {"labels": {"started": "$(run.time)"}}},
    ],
)
def test_escaped_reference_custom_id_or_label_is_not_an_input(schedules, fields):
    billing = Billing(schedules)
    billing.put_template(graphs.template_nodes(graphs.step("invoice", **fields)))
    billing.fail_until(at(2, 9))
    schedules.trigger()
    assert billing.plan().ticks[0].action is Action.NONE


def test_filter_retries_both_failures_if_their_times_differ(schedules, store):
    billing = Billing(schedules)
    time_in_step(billing)
    billing.fail_until(at(2, 9))
    fail_by_hand(billing)
    billing.retry_by_filter()
    assert sorted(json.loads(delivery.data) for delivery in store.claim(10)) == [
        "2040-04-02T02:00:00.000Z",
        "2040-04-02T09:00:01.000Z",
    ]


@pytest.mark.parametrize(
    "change",
    [{"run_time_ms": at(3, 2)}, {"run_time_ms": 0}],
    ids=["given time", "current time"],
)
def test_rerun_for_another_date_does_not_count_for_the_old_one(billing, change):
    first = own_run(billing)
    billing.fail_until(at(3, 9))
    billing.run_template(repeats=first, **change)
    billing.work()
    assert billing.plan().ticks[0].action is Action.RETRY


def test_rerun_without_a_time_counts_on_the_date_of_its_tick(billing):
    billing.run_template(repeats=own_run(billing))
    billing.work()
    assert billing.repair().selected == 0
    assert billing.invoiced == [2]


def test_rerun_for_another_date_counts_for_that_date(billing):
    first = own_run(billing)
    billing.fail_until(at(3, 9))
    billing.run_template(repeats=first, run_time_ms=at(3, 2))
    billing.work()
    billing.repair()
    assert billing.invoiced == [3, 2]


def test_rerun_in_a_zone_with_another_date_does_not_count_for_the_old_one(billing):
    zone = "America/Los_Angeles"
    billing.run_template(repeats=own_run(billing), run_time_ms=at(2, 2), time_zone=zone)
    billing.work()
    billing.repair()
    assert billing.invoiced == [1, 2]


@pytest.mark.parametrize(("day", "invoiced"), [("2040-04-02", [2]), ("2040-04-01", [1, 2])])
def test_rerun_counts_only_if_it_keeps_the_date_in_its_parameters(schedules, store, day, invoiced):
    billing = Billing(schedules)
    nodes = graphs.template_nodes(graphs.step("invoice", data="$(params.day)"))
    declared = [Parameter("day"), Parameter("batch", 2, "5")]
    store.send(UpsertTemplate("billing", TemplateSpec(nodes, declared)))
    billing.edit(flow=FlowTarget("billing", '{"day":"$(run.date)"}'))
    billing.fail_until(at(2, 9))
    given = json.dumps({"day": day, "batch": 1})
    billing.run_template(repeats=own_run(billing), run_time_ms=at(2, 2), parameters_json=given)
    billing.work()
    billing.repair()
    assert billing.invoiced == invoiced


def test_trigger_on_a_later_date_names_both_dates_and_the_completed_steps(schedules, store):
    billing = Billing(schedules, "30 23 * * *")
    billing.put_template(
        graphs.template_nodes(graphs.step("charge"), graphs.step("mail", "charge"))
    )
    billing.advance_to(at(2, 23, 30))
    complete_next(store)
    billing.fail_until(at(3, 8))
    undone, repeat = store.send(TriggerScheduler("s", dry_run=True)).warnings
    assert "at 2040-04-02T23:30:00+00:00, failed. This extra run has the date 2040-04-03" in undone
    assert repeat.endswith("these completed steps would run again: 'charge'.")


def test_trigger_on_a_later_date_makes_every_route_warn_and_none_skip(schedules):
    billing = Billing(schedules, "0 18 * * 1")
    billing.fail_until(at(5, 8))
    schedules.trigger()
    billing.work()
    [planned] = billing.plan().ticks
    assert planned.action is Action.RETRY
    assert "may have done its work" in planned.reason
    [warning] = schedules.send(TriggerScheduler("s", tick_at_ms=at(2, 18), dry_run=True)).warnings
    assert "may have done its work" in warning
    reasons, [warning] = billing.retry_by_filter()
    assert reasons == {}
    assert "may have done its work" in warning


@pytest.mark.parametrize(("hour", "has_doubt"), [(-1, False), (1, True)])
def test_trigger_before_the_tick_of_its_date_is_a_doubt(schedules, hour, has_doubt):
    billing = Billing(schedules)
    billing.live_until(at(3) + hour * 3_600_000)
    schedules.trigger()
    billing.work()
    billing.fail_until(at(3, 9))
    planned = billing.plan().ticks[-1]
    assert planned.action is Action.RETRY
    assert ("may have done its work" in planned.reason) is has_doubt


def test_retry_of_a_trigger_warns_if_the_tick_of_its_date_has_since_completed(schedules):
    billing = Billing(schedules)
    billing.live_until(at(3, 1))
    schedules.trigger()
    billing.work(fail)
    billing.live_until(at(3, 9))
    reasons, [warning] = billing.retry_by_filter()
    assert reasons == {}
    assert "already completed this tick" in warning
