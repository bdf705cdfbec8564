"""Durations keep their intended length when a wall clock that ran ahead is set back."""

import pytest

from anvilmq_broker.domain.messages.admin import UpdateJob
from anvilmq_broker.domain.messages.checkpoints import Kind, NewWait, Status
from anvilmq_broker.domain.messages.common import Done
from anvilmq_broker.domain.messages.deduplication import Deduplication, Mode
from anvilmq_broker.domain.messages.flows import CancelFlow, FlowKey, RetryFlow
from anvilmq_broker.domain.messages.maintenance import FollowClock
from anvilmq_broker.domain.state import State, WaitReason
from anvilmq_broker.store import protocol
from tests.support.bundles import complete, fail, policy, release
from tests.support.durable import sleep, suspend
from tests.support.graphs import add_graph, step
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver
from tests.support.trees import add_flow, merge, node

DAY = 86_400_000


def set_back(store: StoreDriver) -> None:
    """Set the wall clock back by one day and notify the store."""
    store.clock.set_wall(store.now_ms - DAY)
    assert store.send(FollowClock(DAY)) == Done()


@rule("1.3")
@rule("1.6")
def test_delays_keep_their_length(store: StoreDriver) -> None:
    failed, parked = store.add_one(name="failed"), store.add_one(name="parked")
    store.settle(*(fail(item, retry_after_ms=3_000) for item in store.claim()))
    store.settle(*(release(item, delay_ms=1_000) for item in store.claim()))
    delayed = store.add_one(name="delayed", delay_ms=2_000)
    set_back(store)
    assert [store.job(item).due_at_ms - store.now_ms for item in (parked, delayed, failed)] == [
        1_000,
        2_000,
        3_000,
    ]
    assert store.timers("parked") == [(parked.number, store.now_ms + 1_000)]
    assert store.next_ready_at() == store.now_ms + 2_000
    store.clock.advance(1_000)
    store.reap(parked=[parked])
    store.clock.advance(2_000)
    assert [item.name for item in store.claim(9)] == ["parked", "delayed", "failed"]


@rule("1.11")
@pytest.mark.parametrize("before", ["delayed", "expiring", "failed", "parent"])
def test_edited_delay_keeps_its_length_and_an_edited_time_stays(
    store: StoreDriver, before: str
) -> None:
    def create():
        if before == "parent":
            return add_flow(store, node("root", node("a", queue="other"))).ref
        if before == "failed":
            job = store.add_one()
            store.settle(fail(store.start(), retry_after_ms=9 * DAY))
            return job
        return store.add_one(
            delay_ms=9 * DAY, expires_at_ms=store.now_ms + 20 * DAY if before == "expiring" else 0
        )

    relative = create()
    store.clock.advance(DAY)
    absolute, at = create(), store.now_ms + 5_000
    store.batch(UpdateJob(relative, delay_ms=600_000), UpdateJob(absolute, run_at_ms=at))
    set_back(store)
    assert (store.job(relative).due_at_ms, store.job(absolute).due_at_ms) == (
        store.now_ms + 600_000,
        at,
    )


@rule("1.9")
def test_relative_time_keeps_its_length_next_to_an_absolute_one(store: StoreDriver) -> None:
    at = store.now_ms + 9_000
    jobs = (
        store.add_one(delay_ms=1_000, expires_at_ms=at),
        store.add_one(run_at_ms=at, expires_after_ms=20_000),
    )
    set_back(store)
    times = [(store.job(job).due_at_ms, store.job(job).expires_at_ms) for job in jobs]
    assert times == [(store.now_ms + 1_000, at), (at, store.now_ms + 20_000)]


@rule("1.9")
def test_editing_the_due_time_leaves_the_expiry_relative(store: StoreDriver) -> None:
    job = store.add_one(expires_after_ms=9_000)
    store.send(UpdateJob(job, run_at_ms=store.now_ms + 5_000))
    set_back(store)
    assert store.job(job).expires_at_ms == store.now_ms + 9_000


@rule("2.3")
def test_job_that_stopped_waiting_for_its_deduplication_id_stays_due(store: StoreDriver) -> None:
    keep_last = Deduplication("d", Mode.KEEP_LAST_IF_ACTIVE)
    store.add_one(deduplication=keep_last)
    holder = store.start()
    store.add_one(deduplication=keep_last, delay_ms=1_000)
    store.clock.advance(DAY)
    store.settle(complete(holder))
    set_back(store)
    assert len(store.claim()) == 1


@rule("1.1")
def test_job_at_the_front_is_not_reported_as_delayed(store: StoreDriver) -> None:
    released = store.add_one()
    store.settle(release(store.start()))
    lifo = store.add_one(lifo=True)
    set_back(store)
    assert [store.job(job).wait.reason for job in (released, lifo)] == [WaitReason.NEXT] * 2


@rule("1.9")
def test_relative_expiry_keeps_its_length(store: StoreDriver) -> None:
    waiting = store.add_one(expires_after_ms=1_000)
    flow = add_flow(store, node("root", node("a")))
    set_back(store)
    assert store.effects == [protocol.TimersMoved()]
    assert store.timers("expiring") == [(waiting.number, store.now_ms + 1_000)]
    store.clock.advance(1_000)
    store.reap(expired=[waiting])
    assert store.state(waiting) is State.CANCELLED
    store.settle(complete(store.start()))
    assert store.state(flow.ref) is State.WAITING


@rule("1.3")
def test_absolute_times_are_unchanged(store: StoreDriver) -> None:
    at = store.now_ms + 1_000
    due, expiring = store.add_one(run_at_ms=at), store.add_one(expires_at_ms=at)
    set_back(store)
    assert (store.job(due).due_at_ms, store.job(expiring).expires_at_ms) == (at, at)


@rule("1.3")
def test_deadlines_set_before_the_clock_ran_ahead_are_unchanged(store: StoreDriver) -> None:
    failed, delayed = store.add_one(), store.add_one(delay_ms=2 * DAY, expires_after_ms=3 * DAY)
    store.settle(fail(store.start(), retry_after_ms=2 * DAY))
    due = store.now_ms + 2 * DAY
    store.clock.advance(DAY)
    store.add_one(queue="other")
    set_back(store)
    assert (store.job(failed).due_at_ms, store.job(delayed).due_at_ms) == (due, due)
    assert store.job(delayed).expires_at_ms == due + DAY


@rule("5.2")
def test_parent_delay_is_measured_from_when_its_children_finished(
    store: StoreDriver,
) -> None:
    flow = add_flow(store, node("root", node("a"), delay_ms=5_000, expires_after_ms=9_000))
    store.clock.advance(DAY)
    store.settle(complete(store.start()))
    set_back(store)
    job = store.job(flow.ref)
    assert (job.due_at_ms - store.now_ms, job.expires_at_ms - store.now_ms) == (5_000, 9_000)


@rule("5.7")
def test_retried_parent_runs_after_its_children(store: StoreDriver) -> None:
    flow = add_flow(store, node("root", node("a")))
    store.send(CancelFlow(flow.ref, ""))
    store.clock.advance(DAY)
    store.send(RetryFlow(flow.ref, reset_attempts=True))
    set_back(store)
    store.settle(complete(store.start()))
    assert store.state(flow.ref) is State.WAITING


@rule("5.5")
def test_waiting_job_is_not_dated_in_the_future(store: StoreDriver) -> None:
    target = store.add_one(key="k")
    set_back(store)
    assert store.store.waiting_since_ms(store.now_ms) == {"mail": store.now_ms}
    merge(store, node("child"), key=FlowKey("mail", "send", "k"))
    store.settle(complete(store.start()))
    assert store.state(target) is State.WAITING


@rule("1.12")
@rule("2.1")
def test_retention_is_not_extended(store: StoreDriver) -> None:
    short = policy(retain_completed_ms=1_000, receipt_ttl_ms=1_000)
    first = store.add_one(key="k", policy=short)
    store.add_one()
    store.settle(*map(complete, store.claim(2)))
    set_back(store)
    store.clock.advance(1_000)
    assert store.prune().jobs == 1
    assert store.add_one(key="k", policy=short) != first
    store.clock.advance(DAY)
    assert store.prune().jobs == 1


@rule("10.2")
def test_sleep_until_a_date_keeps_its_date(store: StoreDriver) -> None:
    job, date_ms = store.add_one(), store.now_ms + 5 * DAY
    until_date = NewWait(Kind.SLEEP, "dated", until_at_ms=date_ms)
    store.settle(suspend(store.start(), until_date, sleep("relative", 5 * DAY)))
    set_back(store)
    assert [wait.due_at_ms for wait in store.job(job).checkpoints] == [date_ms, date_ms - DAY]
    store.clock.advance(5 * DAY)
    running = store.start()
    assert [wait.status for wait in running.checkpoints] == [Status.PENDING, Status.DONE]
    store.settle(suspend(running, until_date))
    assert store.job(job).due_at_ms == date_ms


@rule("9.11")
def test_time_limit_of_clean_up_keeps_its_length(store: StoreDriver) -> None:
    graph = add_graph(
        store, step("deploy"), finally_steps=[step("destroy")], finally_timeout_ms=10_000
    )
    graph.start("deploy")
    store.clock.advance(2 * DAY)
    store.send(CancelFlow(graph.ref))
    set_back(store)
    assert graph.job("").expires_at_ms == store.now_ms + 10_000
