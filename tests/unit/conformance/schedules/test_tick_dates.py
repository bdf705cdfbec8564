"""A scheduled job has its run's `$(run.date)`, whichever route starts it."""

import json

import pytest

from anvilmq_broker.domain.messages.admin import RedriveJob
from anvilmq_broker.domain.messages.jobs import DeleteJob, JobFilter, ListJobs, RetryJob
from anvilmq_broker.domain.messages.repairs import RepairOptions, RepairScheduler
from anvilmq_broker.domain.queues import dead_letters
from anvilmq_broker.store import protocol
from tests.support import graphs
from tests.support.bundles import complete, configure, fail, new_job, policy, ref, slots
from tests.support.rules import rule
from tests.unit.conformance.schedules.billing import NOT_RUN, Billing, at
from tests.unit.conformance.scheduling import SECOND

pytestmark = rule("6.11")

CRON = "30 0 * * *"
TOKYO = "Asia/Tokyo"
TICK = at(2, 15, 30)
"""00:30 on 3 April in Tokyo, when it is still 2 April in UTC and in New York."""
DATE = "2040-04-03"
JOB = {"flow": None, "job": new_job(policy=policy(max_attempts=1))}


@pytest.fixture(params=[JOB, {}], ids=["job", "flow"])
def target(request):
    return request.param


def in_tokyo(schedules, target):
    billing = Billing(schedules)
    billing.edit(CRON, time_zone=TOKYO, **target)
    return billing


def move_to_new_york(billing, target):
    billing.edit(CRON, time_zone="America/New_York", **target)


def date_of(delivery):
    """Return a delivery's date, after comparing it with the `$(run.date)` in a step's data."""
    if delivery.node is not None:
        assert json.loads(delivery.data) == delivery.tick_date
    return delivery.tick_date


def test_regular_run(schedules, store, target):
    in_tokyo(schedules, target).advance_to(TICK)
    store.reopen()
    assert date_of(store.start()) == DATE


def test_job_that_starts_on_an_idle_worker(schedules, store):
    in_tokyo(schedules, JOB)
    store.clock.advance(TICK - store.now_ms)
    effects = schedules.fire(idle=slots(1))
    [started] = [effect for effect in effects if isinstance(effect, protocol.Started)]
    assert started.delivery.tick_date == DATE


def test_manual_run_and_backfill(schedules, store, target):
    billing = in_tokyo(schedules, target)
    billing.miss_until(at(4, 16))
    billing.backfill(TICK)
    schedules.trigger()
    assert [date_of(delivery) for delivery in store.claim(2)] == [DATE, "2040-04-05"]


def test_repair_after_an_edit_of_the_zone(schedules, store, target):
    billing = in_tokyo(schedules, target)
    billing.miss_until(at(3, 14))
    move_to_new_york(billing, target)
    schedules.send(RepairScheduler("s", RepairOptions(0, include=NOT_RUN)))
    billing.advance_to(store.now_ms + SECOND)
    assert date_of(store.start()) == DATE


def test_retry_after_an_edit_of_the_zone(schedules, store, target):
    billing = in_tokyo(schedules, target)
    billing.advance_to(TICK)
    delivery = store.start()
    store.settle(fail(delivery))
    move_to_new_york(billing, target)
    store.send(RetryJob(ref(delivery)))
    assert date_of(store.start()) == DATE


def test_redrive_of_a_removed_job_after_an_edit_of_the_zone(schedules, store):
    store.send(configure(dead_letter_queue="dead"))
    billing = in_tokyo(schedules, JOB)
    billing.fail_until(TICK)
    store.send(DeleteJob(billing.history().ticks[0].run))
    move_to_new_york(billing, JOB)
    [letter] = store.query(ListJobs(JobFilter(queue="dead"))).jobs
    store.send(RedriveJob(ref(letter)))
    assert store.start().tick_date == DATE


def test_dead_letter_from_an_earlier_release_has_no_date():
    failed = [[7, TICK], new_job(), False, [1, "s", TICK, TICK]]
    [decoded] = dead_letters.decode(dead_letters.encode([failed]))
    assert (decoded.tick.tick_ms, decoded.tick.date) == (TICK, None)


def test_run_again(schedules, store):
    billing = in_tokyo(schedules, {})
    billing.fail_until(TICK)
    billing.run_template(repeats=billing.history().ticks[0].run, run_time_ms=TICK, time_zone=TOKYO)
    assert date_of(store.start()) == DATE


def test_loop_item_that_is_created_after_an_edit_of_the_zone(schedules, store):
    billing = in_tokyo(schedules, {})
    loop = graphs.step("each", "list", data="$(run.date)", for_each="$(steps.list.result)")
    billing.put_template(graphs.template_nodes(graphs.step("list"), loop))
    billing.advance_to(TICK)
    move_to_new_york(billing, {})
    store.settle(complete(store.start(), b"[1]"))
    graphs.run_deferred_work(store)
    assert date_of(store.start()) == DATE


def test_zone_that_no_longer_exists_gives_no_date(schedules, store):
    Billing(schedules).edit(CRON, time_zone="Asia/Removed", **JOB)
    schedules.trigger()
    assert store.start().tick_date is None
