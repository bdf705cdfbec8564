"""A manual run with other data or parameters does not count as the scheduler's own work."""

import json

import pytest

from anvilmq_broker.domain.flows.parameters import Parameter
from anvilmq_broker.domain.messages.jobs import RetryJob
from anvilmq_broker.domain.messages.schedulers import FlowTarget, TriggerScheduler, UpsertScheduler
from anvilmq_broker.domain.messages.templates import RunTemplate, TemplateSpec, UpsertTemplate
from anvilmq_broker.domain.messages.tick_history import ManualKind, Outcome
from anvilmq_broker.domain.state import Concurrency, State
from tests.support import graphs
from tests.support.bundles import QUEUE, complete, fail, new_job, policy, ref
from tests.support.rules import rule
from tests.unit.conformance.schedules.billing import Billing, at
from tests.unit.conformance.scheduling import HOUR, spec

pytestmark = rule("6.18")

JOB = {"flow": None, "job": new_job(data=b'{"mode":"daily","n":1}', policy=policy(max_attempts=1))}
FLOW = {"flow": FlowTarget("billing", '{"day":"$(run.date)","region":"eu"}')}
PARAMETERS = [Parameter("day", 1), Parameter("region", 1), Parameter("batch", 2, "5")]
DATA = {"day": "$(params.day)", "region": "$(params.region)", "batch": "$(params.batch)"}
with_changes = pytest.mark.parametrize(
    ("target", "inputs"),
    [
        (JOB, {"data_json": '{"mode":"daily","n":true}'}),
        (FLOW, {"parameters_json": '{"batch":1}'}),
    ],
    ids=["data", "parameter"],
)


def define(schedules, target, **fields):
    billing = Billing(schedules)
    nodes = graphs.template_nodes(graphs.step("invoice", data=DATA))
    billing.store.send(UpsertTemplate("billing", TemplateSpec(nodes, PARAMETERS)))
    billing.edit(**target, **fields)
    return billing


def failing(schedules, target):
    """Return a schedule whose tick of 2 April has failed, and which is overdue."""
    billing = define(schedules, target, overdue_after_ms=HOUR)
    billing.fail_until(at(2, 2))
    billing.advance_to(at(2, 9))
    return billing


def trigger(schedules, **fields):
    return schedules.send(TriggerScheduler("s", **fields))


def health(schedules):
    scheduler = schedules.get()
    return scheduler.last_state, scheduler.health.consecutive_failures, scheduler.health.overdue


@rule("6.10")
@with_changes
def test_success_clears_nothing(schedules, store, target, inputs):
    billing = failing(schedules, target)
    trigger(schedules, **inputs)
    store.settle(complete(store.start()))
    assert health(schedules) == (State.FAILED, 1, True)
    [run] = billing.history().manual_runs
    assert (run.listed_kind, run.outcome) == (ManualKind.TRIGGER, Outcome.COMPLETED)
    assert billing.outcomes() == ["failed"]


@rule("6.10")
@with_changes
def test_successful_retry_clears_nothing(schedules, store, target, inputs):
    billing = failing(schedules, target)
    trigger(schedules, **inputs)
    delivery = store.start()
    store.settle(fail(delivery))
    assert schedules.get().health.failures.count == 2
    store.reopen()
    store.send(RetryJob(ref(delivery)))
    store.settle(complete(store.start()))
    assert health(schedules) == (State.FAILED, 1, True)
    assert billing.outcomes() == ["failed"]


@pytest.mark.parametrize(
    ("target", "inputs"),
    [
        (JOB, {"data_json": '{ "n": 1, "mode": "daily" }'}),
        (FLOW, {"parameters_json": '{"day":"2040-04-02","region":"eu","batch":5}'}),
        (FLOW, {"parameters_json": "{}"}),
    ],
)
def test_own_inputs_are_no_change(schedules, store, target, inputs):
    billing = failing(schedules, target)
    trigger(schedules, **inputs)
    store.settle(complete(store.start()))
    assert health(schedules) == (State.COMPLETED, 0, False)
    assert [run.tick_ms for run in billing.history().manual_runs] == [at(2, 2)]
    assert billing.plan().selected == 0


def test_run_concerns_every_earlier_tick_that_is_not_done(schedules):
    billing = failing(schedules, FLOW)
    billing.fail_until(at(3, 9))
    run = trigger(schedules, parameters_json='{"day":"2040-04-02"}').run
    assert [tick.manual_run for tick in billing.history().ticks] == [run, run]
    assert billing.plan().selected == 0


def test_other_parameters_and_the_zone_stay(schedules, store):
    define(schedules, FLOW, time_zone="America/New_York")
    trigger(schedules, parameters_json='{"batch":1}')
    assert json.loads(store.start().data) == {"day": "2040-04-01", "region": "eu", "batch": 1}


@pytest.mark.parametrize("text", ["$(run.date)", "$$(a) $(b", "é"])
def test_value_stays_as_text(schedules, store, text):
    define(schedules, FLOW)
    trigger(schedules, parameters_json=json.dumps({"region": text}))
    assert json.loads(store.start().data)["region"] == text


@with_changes
def test_next_tick_has_the_schedulers_own_inputs(schedules, store, target, inputs):
    billing = define(schedules, target)
    before = schedules.get().spec
    trigger(schedules, **inputs)
    changed = store.start()
    billing.advance_to(at(2, 2))
    assert store.start().data != changed.data
    assert schedules.get().spec == before


@with_changes
def test_no_tick_starts_beside_it_under_forbid(schedules, store, target, inputs):
    billing = define(schedules, target, concurrency_policy=Concurrency.FORBID)
    trigger(schedules, **inputs)
    store.start()
    billing.advance_to(at(2, 2))
    assert store.claim() == []


@pytest.mark.parametrize(
    ("target", "inputs", "problem"),
    [
        (JOB, {"parameters_json": '{"a":1}'}, "has no parameters"),
        (FLOW, {"data_json": "1"}, "has no data"),
        (FLOW, {"parameters_json": '{"bacth":1}'}, "did you mean 'batch'?"),
        (FLOW, {"parameters_json": '{"batch":5.0}'}, "must be an integer"),
        (JOB | {"job": new_job(content_type="text/csv")}, {"data_json": "1"}, "content type"),
    ],
)
def test_unsuitable_inputs_start_nothing(schedules, store, target, inputs, problem):
    define(schedules, target)
    assert problem in trigger(schedules, **inputs).message
    assert schedules.runs() == []


@rule("6.9")
@with_changes
def test_caller_needs_the_schedulers_queues(schedules, target, inputs):
    define(schedules, target)
    assert trigger(schedules, allowed=["other"], **inputs).reason == "SCOPE_MISSING"
    assert trigger(schedules, allowed=[QUEUE], **inputs).run is not None


@rule("6.9")
def test_run_reaches_only_the_queues_of_a_direct_run(schedules, store):
    """A nested template moves to a queue that only the scheduler's author may use."""
    graphs.store_template(store, "inner", graphs.step("pay"))
    steps = (graphs.step("first"), graphs.step("nested", "first", template="inner"))
    graphs.store_template(store, "outer", *steps, params=["n"])
    target = FlowTarget("outer", '{"n":1}')
    store.send(UpsertScheduler("s", spec(cron="@daily", job=None, flow=target)))
    inputs = {"parameters_json": '{"n":2}', "allowed": [QUEUE]}
    runs = [store.send(RunTemplate("outer", **inputs)).flow, trigger(schedules, **inputs).run]
    graphs.store_template(store, "inner", graphs.step("pay", job={"queue": "payments"}))
    store.settle(*map(complete, store.claim(2)))
    graphs.run_deferred_work(store)
    assert store.claim(2, "payments") == []
    assert [store.state(run) for run in runs] == [State.FAILED, State.FAILED]


@pytest.mark.parametrize(
    "fields",
    [
        {"concurrency_policy": Concurrency.COALESCE},
        {"concurrency_policy": Concurrency.ALLOW, "latest_waits": True},
        {"concurrency_policy": Concurrency.FORBID, "latest_waits": True},
    ],
    ids=["coalesce", "allow latest", "forbid latest"],
)
def test_unstarted_run_and_a_tick_are_not_merged(schedules, store, fields):
    billing = define(schedules, JOB, **fields)
    trigger(schedules, data_json='"other"')
    billing.advance_to(at(2, 2))
    first = store.start()
    store.settle(complete(first))
    billing.advance_to(at(2, 3))
    assert [first.data, *(job.data for job in store.claim())] == [b'"other"', JOB["job"].data]


def test_tick_waits_for_it_under_forbid(schedules, store):
    billing = define(schedules, JOB, concurrency_policy=Concurrency.FORBID)
    billing.advance_to(at(2, 1))
    trigger(schedules, data_json='"other"')
    other = store.start()
    billing.advance_to(at(2, 2))
    store.settle(complete(other))
    billing.advance_to(at(2, 3))
    assert [job.data for job in store.claim()] == [JOB["job"].data]
