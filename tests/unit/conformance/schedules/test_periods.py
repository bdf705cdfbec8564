"""A scheduled run knows the tick before its own."""

import json
import random

import pytest

from anvilmq_broker.domain.flows.parameters import Parameter
from anvilmq_broker.domain.messages.admin import BulkAction, BulkBatch
from anvilmq_broker.domain.messages.flows import RetryFlow
from anvilmq_broker.domain.messages.jobs import DeleteJob, JobFilter
from anvilmq_broker.domain.messages.repairs import RepairOptions, RepairScheduler
from anvilmq_broker.domain.messages.schedulers import CalendarSpec, FlowTarget
from anvilmq_broker.domain.messages.templates import TemplateSpec, UpsertTemplate
from anvilmq_broker.domain.state import CatchUp
from tests.support import graphs
from tests.support.bundles import complete, configure, fail, new_job, policy
from tests.support.rules import rule
from tests.unit.conformance.schedules.billing import NOT_RUN, Billing, at
from tests.unit.conformance.scheduling import HOUR

pytestmark = rule("6.22")

WEEKDAYS = "0 2 * * MON-FRI"
PERIOD = ["$(run.previousTime)", "$(run.previousDate)"]
FRIDAY = ["2040-03-30T02:00:00.000Z", "2040-03-30"]
FRIDAY_MS = at(2, 2) - 3 * 86_400_000


@pytest.fixture
def billing(schedules):
    billing = Billing(schedules, WEEKDAYS)
    billing.put_template(graphs.template_nodes(graphs.step("load", data=PERIOD)))
    return billing


def next_period(store):
    delivery = store.start()
    return json.loads(delivery.data)


def test_monday_follows_friday_although_that_never_ran(billing, store):
    billing.advance_to(at(2, 2))
    delivery = store.start()
    assert json.loads(delivery.data) == FRIDAY
    assert (delivery.previous_tick_ms, delivery.previous_tick_date) == (FRIDAY_MS, "2040-03-30")


def test_previous_tick_follows_holidays_and_the_time_zone(billing, store):
    holiday = CalendarSpec(exclude_dates=("2040-04-02",))
    billing.edit("30 0 * * MON-FRI", time_zone="Europe/Berlin", calendar=holiday)
    billing.advance_to(at(2, 23))
    assert next_period(store) == ["2040-03-29T22:30:00.000Z", "2040-03-30"]


def test_first_tick_after_the_start_has_none(billing, store):
    billing.edit(WEEKDAYS, start_at_ms=at(2))
    billing.advance_to(at(2, 2))
    delivery = store.start()
    assert json.loads(delivery.data) == ["", ""]
    assert (delivery.previous_tick_ms, delivery.previous_tick_date) == (None, None)


def test_run_now_gets_the_latest_tick_and_a_direct_run_gets_none(billing, schedules, store):
    billing.advance_to(at(2, 9))
    store.settle(complete(store.start()))
    schedules.trigger()
    assert next_period(store) == ["2040-04-02T02:00:00.000Z", "2040-04-02"]
    billing.run_template()
    assert next_period(store) == ["", ""]


def test_backfill_gets_the_tick_before_its_own(billing, store):
    billing.miss_until(at(5, 9))
    billing.backfill(at(4, 2))
    assert next_period(store) == ["2040-04-03T02:00:00.000Z", "2040-04-03"]


def test_repair_after_an_earlier_hour_gets_the_previous_date(billing, store):
    billing.miss_until(at(2, 9))
    billing.edit("0 1 * * MON-FRI")
    billing.schedules.send(RepairScheduler("s", RepairOptions(0, include=NOT_RUN)))
    billing.schedules.fire()
    assert next_period(store) == FRIDAY


@pytest.mark.parametrize("route", ["retry", "run again", "edited run again"])
def test_period_survives_an_edit(billing, store, route):
    billing.fail_until(at(2, 9))
    billing.edit("0 2 * * *")
    run = billing.history().ticks[0].run
    if route == "retry":
        store.send(RetryFlow(run))
    else:
        parameters = '{"batch":1}' if route == "edited run again" else ""
        billing.run_template(repeats=run, run_time_ms=at(2, 2), parameters_json=parameters)
    assert next_period(store) == FRIDAY


def test_redrive_of_a_removed_job_keeps_its_period(billing, store):
    store.send(configure(dead_letter_queue="dead"))
    billing.edit(WEEKDAYS, flow=None, job=new_job(policy=policy(max_attempts=1)))
    billing.advance_to(at(2, 9))
    store.settle(fail(store.start()))
    store.send(DeleteJob(billing.history().ticks[0].run))
    store.send(BulkBatch(BulkAction.REDRIVE, JobFilter(queue="dead")))
    delivery = store.start()
    assert (delivery.previous_tick_ms, delivery.previous_tick_date) == (FRIDAY_MS, "2040-03-30")


def test_parameters_and_later_nested_steps_get_the_period(billing, store):
    graphs.store_template(store, "inner", graphs.step("load", data=PERIOD))
    first = graphs.step("first", data="$(params.since)")
    nodes = graphs.template_nodes(first, graphs.step("nested", "first", template="inner"))
    store.send(UpsertTemplate("billing", TemplateSpec(nodes, [Parameter("since")])))
    billing.edit(WEEKDAYS, flow=FlowTarget("billing", '{"since":"$(run.previousDate)"}'))
    billing.advance_to(at(2, 2))
    delivery = store.start()
    assert json.loads(delivery.data) == "2040-03-30"
    store.settle(complete(delivery))
    graphs.run_deferred_work(store)
    assert next_period(store) == FRIDAY


def test_template_that_is_rendered_ahead_gets_each_period(billing, store):
    class Renderer:
        """Keeps each result by its key, as the engine's renderer does."""

        def __init__(self):
            self.results = {}

        def result(self, key, compute):
            return self.results.setdefault(key, compute())

    step = graphs.step("load", data=[*PERIOD, "x" * 100_000])
    billing.put_template(graphs.template_nodes(step))
    billing.advance_to(at(2, 1, 30))
    billing.edit("0 * * * *")
    store.store.offload = Renderer()
    periods = []
    for hour in (2, 3):
        billing.advance_to(at(2, hour))
        periods.append(next_period(store)[0])
    assert periods == ["2040-04-02T01:00:00.000Z", "2040-04-02T02:00:00.000Z"]


def periods_until(billing, store, until_ms):
    """Run each hour's tick, and return the period of every run."""
    periods = []
    while store.now_ms < until_ms:
        billing.advance_to(store.now_ms - store.now_ms % HOUR + HOUR)
        periods += finish_runs(store)
    return periods


def finish_runs(store):
    deliveries = store.claim()
    for delivery in deliveries:
        store.settle(complete(delivery))
    return [(delivery.previous_tick_ms, delivery.tick_at_ms) for delivery in deliveries]


@pytest.fixture
def export(billing):
    """A daily job at 02:00, whose data does not matter."""

    def edit(cron, **fields):
        billing.edit(cron, flow=None, job=new_job(), **fields)

    edit("0 2 * * *")
    return edit


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        ("0 2 * * *", "0 22 * * *", [(at(3, 2), at(4, 22)), (at(4, 22), at(5, 22))]),
        ("0 22 * * *", "0 2 * * *", [(at(2, 22), at(3, 2)), (at(3, 2), at(4, 2))]),
        ("0 2 * * *", "0 */12 * * *", [(at(3, 2), at(3, 12)), (at(3, 12), at(4))]),
        ("0 */4 * * *", "0 23 * * *", [(at(3, 8), at(3, 23)), (at(3, 23), at(4, 23))]),
    ],
)
def test_period_after_an_edit_starts_at_the_last_tick(
    billing, export, store, before, after, expected
):
    export(before)
    periods_until(billing, store, at(3, 10))
    export(after, catch_up=CatchUp.LATEST)
    periods = periods_until(billing, store, at(5, 23))
    assert periods[:2] == expected


def test_repair_after_an_edit_covers_the_period_of_a_missed_tick(billing, export, schedules, store):
    export("0 * * * *")
    periods_until(billing, store, at(2, 2))
    billing.miss_until(at(2, 3, 30))
    export("40 * * * *")
    assert periods_until(billing, store, at(2, 4)) == [(at(2, 3), at(2, 3, 40))]
    schedules.send(RepairScheduler("s", RepairOptions(0, include=NOT_RUN)))
    schedules.fire()
    assert finish_runs(store) == [(at(2, 2), at(2, 3))]


def test_backfill_of_a_moved_date_covers_its_recorded_period(billing, export, store):
    periods_until(billing, store, at(2, 3))
    billing.miss_until(at(3, 9))
    export("0 8 * * *")
    billing.backfill(at(3, 8))
    assert finish_runs(store) == [(at(2, 2), at(3, 2))]


def test_backfill_of_times_that_were_never_ticks_has_no_gaps(billing, export, store):
    export("0 * * * *")
    periods_until(billing, store, at(2, 5))
    export("40 * * * *")
    billing.backfill(at(2, 3, 40))
    assert finish_runs(store) == [(at(2, 2, 40), at(2, 3, 40))]


def test_run_now_after_an_edit_starts_at_the_last_tick(billing, export, schedules, store):
    periods_until(billing, store, at(2, 10))
    export("0 8 * * *")
    schedules.trigger()
    assert finish_runs(store) == [(at(2, 2), at(2, 10))]


def test_previous_tick_keeps_its_date_in_a_new_time_zone(billing, export, store):
    periods_until(billing, store, at(2, 10))
    export("0 2 * * *", time_zone="America/Regina")
    billing.advance_to(at(3, 8))
    delivery = store.start()
    assert (delivery.previous_tick_date, delivery.tick_date) == ("2040-04-02", "2040-04-03")


@pytest.mark.parametrize("seed", range(12))
def test_periods_meet_across_random_edits(billing, export, store, seed):
    rng = random.Random(seed)
    crons = ["0 2 * * *", "0 9 * * *", "0 22 * * *", "0 */6 * * *", "0 5,17 * * *", "0 7 * * 1,4"]
    periods = periods_until(billing, store, at(2, 3))
    for _ in range(8):
        export(rng.choice(crons), catch_up=CatchUp.LATEST)
        periods += periods_until(billing, store, store.now_ms + rng.choice([1, 5, 14, 30]) * HOUR)
    starts = [start_ms for start_ms, _ in periods[1:]]
    assert starts == [end_ms for _, end_ms in periods[:-1]]
