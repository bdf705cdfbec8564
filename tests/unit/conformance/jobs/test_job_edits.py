"""Updating and promoting individual jobs."""

import pytest

from anvilmq_broker.domain.messages.admin import PromoteJob, UpdateJob
from anvilmq_broker.domain.messages.common import Done, JobRef
from anvilmq_broker.domain.state import State
from tests.support.bundles import complete, fail, ref, release
from tests.support.rules import rule
from tests.support.trees import add_flow, node

pytestmark = rule("1.11")


def claim_order(store):
    assert store.store.violations() == []
    return [ref(delivery) for delivery in store.claim(10)]


def test_new_priority_moves_a_job_behind_the_jobs_that_have_it(store):
    low, moved, high = (store.add_one(priority=priority) for priority in (5, 5, 1))
    store.send(UpdateJob(moved, priority=1))
    store.reopen()
    later = store.add_one(priority=1)
    assert claim_order(store) == [high, moved, later, low]


def test_lifo_moves_a_job_to_the_front(store):
    first, second = store.add_one(), store.add_one()
    store.send(UpdateJob(second, priority=0, lifo=True))
    assert claim_order(store) == [second, first]


def test_worker_receives_the_new_payload_in_the_original_order(store):
    first, _ = store.add_one(data=b"1"), store.add_one()
    edited = store.send(UpdateJob(first, b"new", "text/plain", priority=0)).job
    assert (edited.data, edited.revision) == (b"new", 1)
    delivery = store.start()
    assert (ref(delivery), delivery.data, delivery.content_type) == (first, b"new", "text/plain")


@pytest.mark.parametrize("old_delay_ms", [0, 10, 9_000])
@pytest.mark.parametrize("absolute", [False, True])
@pytest.mark.parametrize("group_id", ["", "g"])
def test_new_due_time_replaces_the_old_one(store, old_delay_ms, absolute, group_id):
    job = store.add_one(delay_ms=old_delay_ms, group_id=group_id)
    store.send(
        UpdateJob(job, run_at_ms=store.now_ms + 500) if absolute else UpdateJob(job, delay_ms=500)
    )
    store.send(UpdateJob(job, priority=7))
    store.clock.advance(499)
    assert claim_order(store) == []
    store.clock.advance(1)
    assert claim_order(store) == [job]


def test_edited_parent_waits_for_its_children_and_its_new_delay(store):
    flow = add_flow(store, node("parent", node("child"), lifo=True))
    assert store.send(UpdateJob(flow.ref, delay_ms=500)).job.state is State.WAITING_CHILDREN
    store.settle(complete(store.start()))
    assert claim_order(store) == []
    store.clock.advance(500)
    assert claim_order(store) == [flow.ref]


def test_edits_do_not_reorder_a_group(store):
    head, second = (store.add_one(group_id="g", priority=5, delay_ms=500) for _ in range(2))
    store.send(UpdateJob(second, priority=0, delay_ms=0))
    assert claim_order(store) == []
    store.send(PromoteJob(head))
    assert claim_order(store) == [head]


def test_lease_holder_can_replace_the_payload_for_the_next_attempt(store):
    job = store.add_one(data=b"1")
    running = store.start()
    store.send(UpdateJob(job, b"", token=running.token))
    store.settle(fail(running, retry_after_ms=0))
    assert store.start().data == b""


def test_rejected_edits_change_nothing(store):
    active, _ = store.add_one(), store.start()
    finished, delayed, grouped = (
        store.add_one(),
        store.add_one(delay_ms=5),
        store.add_one(group_id="g"),
    )
    store.cancel(finished)
    store.send(UpdateJob(delayed, b"1"))
    store.send(UpdateJob(delayed, b"2", if_revision=1))
    before = store.rows()
    for command, reason in [
        (UpdateJob(JobRef(99, 1), b"x"), "JOB_NOT_FOUND"),
        (UpdateJob(active, b"x"), "JOB_STATE"),
        (UpdateJob(active, b"x", token="stale"), "LEASE_LOST"),
        (UpdateJob(delayed, b"x", token="stale"), "LEASE_LOST"),
        (UpdateJob(finished, b"x", priority=1), "JOB_STATE"),
        (UpdateJob(delayed, b"x", if_revision=1), "REVISION_MISMATCH"),
        (UpdateJob(delayed, priority=0, lifo=True), "INVALID_FIELD"),
        (UpdateJob(grouped, priority=0, lifo=True), "INVALID_FIELD"),
        (PromoteJob(active), "JOB_STATE"),
        (PromoteJob(JobRef(99, 1)), "JOB_NOT_FOUND"),
    ]:
        assert store.send(command).reason == reason
    assert store.rows() == before


def test_promoted_jobs_run_now_behind_the_waiting_jobs(store):
    backing_off, released = store.add_one(), store.add_one()
    store.settle(fail(store.start()), release(store.start(), delay_ms=9_000))
    delayed, waiting = store.add_one(delay_ms=9_000), store.add_one()
    for job in (delayed, released, backing_off):
        assert store.send(PromoteJob(job)) == Done()
    assert claim_order(store) == [waiting, delayed, released, backing_off]


async def test_idle_worker_receives_edited_and_promoted_jobs_and_metrics_count_them(rig, worker):
    edited, promoted = [await rig.add_one(delay_ms=9_000) for _ in range(2)]
    await rig.send(UpdateJob(edited, delay_ms=100))
    await rig.send(PromoteJob(promoted))
    await rig.engine.advance(100)
    assert list(map(ref, worker.deliveries)) == [promoted, edited]
    assert [
        rig.metric("anvilmq_admin_jobs_total", "mail", action) for action in ("update", "promote")
    ] == [1, 1]
