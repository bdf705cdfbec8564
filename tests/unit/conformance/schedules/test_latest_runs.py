"""A filter retries only the latest run of a tick, and the broker reads no inputs to find a date."""

import json

import pytest

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.flows.parameters import Parameter
from anvilmq_broker.domain.messages.admin import BulkAction, BulkBatch
from anvilmq_broker.domain.messages.jobs import CancelJob, DeleteJob, JobFilter
from anvilmq_broker.domain.messages.repairs import Action, Inclusion, RepairOptions, RepairScheduler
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
def test_filter_retries_the_replacement_of_a_cancelled_run(nightly, target, end, ends_first):
    nightly.edit(**target)
    nightly.advance_to(at(2, 9))
    first = own_run(nightly)
    if ends_first:
        nightly.store.send(end(first))
        fail_by_hand(nightly)
    else:
        [held] = nightly.store.claim(1)
        fail_by_hand(nightly)
        nightly.advance_to(nightly.store.now_ms + SECOND)
        nightly.store.send(CancelJob(first))
        nightly.store.settle(fail(held))
    assert nightly.retry_by_filter()[0] == {}
    nightly.work()
    assert nightly.invoiced == [2]


@every_target
def test_filter_retries_only_run_now_if_that_failed_after_the_tick(nightly, target):
    nightly.edit(**target)
    nightly.fail_until(at(2, 9))
    manual = fail_by_hand(nightly)
    assert nightly.retry_by_filter(dry_run=True) == nightly.retry_by_filter()
    nightly.work()
    assert nightly.invoiced == [2]
    assert nightly.outcomes() == ["failed"]
    assert nightly.store.job(manual).state is State.COMPLETED


def test_filter_keeps_the_completed_steps_of_run_now(nightly, schedules, store):
    charge = graphs.step("charge")
    invoice = graphs.step("invoice", "charge", data="$(run.date)")
    nightly.put_template(graphs.template_nodes(charge, invoice))
    nightly.fail_until(at(2, 9))
    schedules.trigger()
    store.settle(complete(store.start()))
    nightly.work(fail)
    nightly.retry_by_filter()
    assert [delivery.name for delivery in store.claim(10)] == ["invoice"]


def test_day_completes_once_after_run_now_and_a_repair_have_failed(billing):
    fail_by_hand(billing)
    billing.schedules.send(RepairScheduler("s", RepairOptions(0, include=(Inclusion.MANUAL,))))
    billing.fail_until(billing.store.now_ms + SECOND)
    for _ in range(2):
        billing.retry_by_filter()
        billing.work()
    assert billing.invoiced == [2]


def test_repair_keeps_the_completed_steps_of_its_tick_after_run_now_failed(
    nightly, schedules, store
):
    charge = graphs.step("charge")
    invoice = graphs.step("invoice", "charge", data="$(run.date)")
    nightly.put_template(graphs.template_nodes(charge, invoice))
    nightly.advance_to(at(2, 9))
    store.settle(complete(store.start()))
    nightly.work(fail)
    fail_by_hand(nightly)
    schedules.send(RepairScheduler("s", RepairOptions(0, include=(Inclusion.MANUAL,))))
    schedules.fire()
    assert [delivery.name for delivery in store.claim(10)] == ["invoice"]


def assert_left_to_a_repair(billing, result):
    """Check that a filter names the tick's other run, and that a repair completes the day once."""
    assert "may have done its work" in result.skip_reasons["TICK_HAS_OTHER_RUN"]
    billing.work()
    assert billing.invoiced == []
    billing.edit(**TARGETS["job"])
    billing.repair(include=(Inclusion.MANUAL,), from_start=True)
    assert billing.invoiced == [2]


def test_removed_manual_run_still_leaves_its_tick_out(billing, store):
    store.send(DeleteJob(fail_by_hand(billing)))
    assert_left_to_a_repair(billing, store.send(FILTERS["retry"]))


def test_filter_that_does_not_select_the_manual_run_retries_nothing(billing, store):
    fail_by_hand(billing, lambda: billing.run_template(run_time_ms=at(2, 2)))
    failures = JobFilter(scheduler="s", states=[State.FAILED])
    assert_left_to_a_repair(billing, store.send(BulkBatch(BulkAction.RETRY, failures)))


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


@pytest.mark.parametrize("second", RIVALS.values(), ids=list(RIVALS))
@pytest.mark.parametrize("command", FILTERS.values(), ids=list(FILTERS))
def test_filter_that_misses_the_latest_run_says_so(with_letter, store, second, command):
    fail_in_another_queue(with_letter, second)
    assert list(store.send(command).skip_reasons) == ["TICK_HAS_OTHER_RUN"]
    with_letter.work()
    assert with_letter.invoiced == []


@pytest.mark.parametrize("second", RIVALS.values(), ids=list(RIVALS))
@pytest.mark.parametrize("third", RIVALS.values(), ids=list(RIVALS))
@pytest.mark.parametrize("command", FILTERS.values(), ids=list(FILTERS))
def test_filter_runs_one_of_three_failures(with_letter, store, second, third, command):
    fail_by_hand(with_letter, lambda: second(with_letter))
    fail_by_hand(with_letter, lambda: third(with_letter))
    for _ in range(2):
        store.send(command)
        with_letter.work()
    assert with_letter.invoiced == [2]


def test_redrive_leaves_out_a_removed_job_after_a_later_run(with_letter, store):
    store.send(DeleteJob(own_run(with_letter)))
    fail_in_another_queue(with_letter, RIVALS["trigger"])
    assert_left_to_a_repair(with_letter, store.send(FILTERS["redrive"]))


def test_redrive_sends_back_only_run_now_if_that_failed_after_the_tick(with_letter, store):
    manual = fail_by_hand(with_letter)
    store.send(FILTERS["redrive"])
    with_letter.work()
    assert with_letter.invoiced == [2]
    assert store.job(manual).state is State.COMPLETED


def test_filter_leaves_out_a_failed_run_now_once_its_tick_is_repaired(billing):
    fail_by_hand(billing)
    assert billing.repair().selected == 0
    billing.repair(include=(Inclusion.MANUAL,))
    assert list(billing.retry_by_filter()[0]) == ["TICK_COMPLETED"]
    assert billing.invoiced == [2]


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
def test_run_now_leaves_its_tick_out_whatever_the_template_reads(
    nightly, schedules, store, use_time
):
    use_time(nightly)
    nightly.fail_until(at(2, 9))
    run = schedules.trigger()
    complete_next(store)
    [planned] = nightly.plan().ticks
    assert planned.action is Action.NONE
    assert f"run {ids.encode(run.created_ms, run.number)} may have done" in planned.reason
    assert list(nightly.retry_by_filter()[0]) == ["TICK_HAS_OTHER_RUN"]


@pytest.mark.parametrize("run_time_ms", [0, at(2, 2), at(2, 3)])
@pytest.mark.parametrize("hour", [2, 3])
def test_template_run_leaves_a_tick_out_whatever_time_it_names(nightly, store, run_time_ms, hour):
    time_in_parameter(nightly)
    nightly.fail_until(at(2, 9))
    given = json.dumps({"at": f"2040-04-02T0{hour}:00:00.000Z"})
    nightly.run_template(run_time_ms=run_time_ms, parameters_json=given)
    complete_next(store)
    assert nightly.plan().ticks[0].action is Action.NONE
    assert nightly.plan(include=(Inclusion.MANUAL,)).ticks[0].action is Action.RETRY


@pytest.mark.parametrize(
    "change",
    [
        {"run_time_ms": at(3, 2)},
        {"run_time_ms": 0},
        {"run_time_ms": at(2, 2), "time_zone": "America/Los_Angeles"},
        {"run_time_ms": at(2, 2), "parameters_json": '{"batch":1}'},
    ],
    ids=["given time", "current time", "zone", "parameter"],
)
def test_changed_rerun_completes_no_tick_and_concerns_all_earlier_ones(billing, change):
    first = own_run(billing)
    billing.fail_until(at(3, 9))
    billing.run_template(repeats=first, **change)
    billing.work()
    assert billing.outcomes() == ["failed", "failed"]
    assert billing.plan().selected == 0
    assert billing.plan(include=(Inclusion.MANUAL,)).selected == 2


def test_trigger_on_a_later_date_names_both_dates_and_the_completed_steps(schedules, store):
    billing = Billing(schedules, "30 23 * * *")
    billing.put_template(
        graphs.template_nodes(graphs.step("charge"), graphs.step("mail", "charge"))
    )
    billing.advance_to(at(2, 23, 30))
    complete_next(store)
    billing.fail_until(at(3, 8))
    undone, repeat, _, coming = store.send(TriggerScheduler("s", dry_run=True)).warnings
    assert coming.endswith("2040-04-03T23:30:00+00:00, because the schedule will still run it.")
    assert "at 2040-04-02T23:30:00+00:00, failed. This extra run has the date 2040-04-03" in undone
    assert repeat.endswith("these completed steps would run again: 'charge'.")


def test_trigger_on_a_later_date_concerns_the_tick_before_it(schedules):
    billing = Billing(schedules, "0 18 * * 1")
    billing.fail_until(at(5, 8))
    schedules.trigger()
    billing.work()
    assert billing.plan().selected == 0
    assert list(billing.retry_by_filter()[0]) == ["TICK_HAS_OTHER_RUN"]
    [warning] = schedules.send(TriggerScheduler("s", tick_at_ms=at(2, 18), dry_run=True)).warnings
    assert "may have done its work" in warning


@pytest.mark.parametrize("hour", [-1, 1])
def test_trigger_does_not_concern_a_later_tick(nightly, schedules, hour):
    nightly.live_until(at(3) + hour * 3_600_000)
    schedules.trigger()
    nightly.work()
    nightly.fail_until(at(3, 9))
    planned = nightly.plan().ticks[-1]
    assert planned.action is Action.RETRY
    assert planned.reason == ""


def test_filter_retries_a_trigger_that_came_after_a_completed_tick(schedules, nightly):
    nightly.live_until(at(3, 1))
    schedules.trigger()
    nightly.work(fail)
    nightly.live_until(at(3, 9))
    assert nightly.retry_by_filter() == ({}, [])
