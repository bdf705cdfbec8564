"""Retrying, promoting, cancelling and deleting jobs by filter, and emptying queues."""

import pytest

from anvilmq_broker.domain import events
from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.admin import BulkAction, BulkBatch, BulkResult
from anvilmq_broker.domain.messages.flows import CancelFlow
from anvilmq_broker.domain.messages.jobs import JobFilter
from anvilmq_broker.domain.messages.owners import Owner
from anvilmq_broker.domain.messages.queues import ApplyQueue, QueueSettings, UpdateQueue
from anvilmq_broker.domain.messages.schedulers import FireDue, SchedulerSpec, UpsertScheduler
from anvilmq_broker.domain.messages.templates import RunTemplate, TemplateSpec, UpsertTemplate
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import protocol
from anvilmq_broker.store.handlers.bulk import bulk_selection, obliteration
from anvilmq_broker.store.handlers.trees import subtrees
from tests.support.bulk_actions import bulk_batches, run_bulk
from tests.support.bundles import QUEUE, complete, configure, fail, new_job, ref
from tests.support.rules import rule
from tests.support.trees import add_flow, flat, node

pytestmark = [rule("1.11"), pytest.mark.usefixtures("consistent_store")]

STATES = {
    "retry": [State.FAILED],
    "promote": [State.DELAYED],
    "cancel": [State.DELAYED],
    "delete": [State.FAILED],
    "drain": [State.DELAYED],
    "clean": [State.FAILED],
    "obliterate": [],
}


def fail_ready_jobs(store):
    """Fail jobs until none is ready, and return them in the order they ran."""
    failed = []
    while deliveries := store.claim(100):
        store.settle(*(fail(delivery, non_retryable=True) for delivery in deliveries))
        failed += map(ref, deliveries)
    return failed


def add_failed(store, count=1, **fields):
    store.add(*[new_job(**fields)] * count)
    return fail_ready_jobs(store)


def logged(store, kind):
    return [number for _, _, number, _, _, event, *_ in store.rows()["events"] if event == kind]


@pytest.mark.parametrize("action", STATES)
def test_dry_run_changes_nothing_and_the_action_logs_an_event_per_counted_job(store, action):
    add_failed(store, 3)
    store.add(*[new_job(delay_ms=500)] * 3, new_job("other", delay_ms=500))
    before, expected = store.rows(), BulkResult(6 if action == "obliterate" else 3)
    assert run_bulk(store, action, states=STATES[action], limit=2, dry_run=True) == expected
    assert store.rows() == before
    assert run_bulk(store, action, states=STATES[action], limit=2) == expected
    kind = {"retry": "RETRIED", "promote": "PROMOTED", "cancel": "CANCELLED"}.get(action, "REMOVED")
    assert len(logged(store, events.Kind[kind])) == expected.changed


def test_retry_visits_each_job_once_while_workers_fail_old_and_new_jobs(store):
    jobs = add_failed(store, 7)
    for _ in bulk_batches(store, "retry", states=[State.FAILED], limit=2):
        add_failed(store, 3)
    assert logged(store, events.Kind.RETRIED) == [job.number for job in jobs]


def test_scan_advances_past_skipped_and_non_matching_jobs(store, monkeypatch):
    monkeypatch.setattr(bulk_selection, "MAX_SCANNED", 3)
    add_failed(store, 7)
    tagged = {"labels": {"tenant": "a"}}
    for _ in range(3):
        add_failed(store, key="k", singleton=True, **tagged)
    (target,) = add_failed(store, **tagged)
    holder = store.add_one(key="k", singleton=True)
    results = list(bulk_batches(store, "retry", states=[State.FAILED], limit=1, **tagged))
    assert [(one.changed, one.skipped) for one in results] == [(0, 0)] * 2 + [(0, 1)] * 3 + [(1, 0)]
    assert set(fail_ready_jobs(store)) == {target, holder}


def test_retry_restores_receipts_and_gives_a_singleton_key_to_one_job(store):
    (first,), _ = (add_failed(store, key="s", singleton=True) for _ in range(2))
    (retained,) = add_failed(store, key="r")
    assert run_bulk(store, "retry", states=[State.FAILED]) == BulkResult(2, skipped=1)
    store.clock.advance(2 * 86_400_000)
    assert store.add(new_job(key="s", singleton=True), new_job(key="r")) == [first, retained]


@pytest.mark.parametrize("limit", [1, 100])
def test_retried_children_run_once_and_before_their_parents(store, limit):
    add_flow(store, node("root", node("middle", node("leaf")), node("sibling")))
    first_run, second_run = fail_ready_jobs(store), []
    for _ in bulk_batches(store, "retry", states=[State.FAILED], limit=limit):
        store.clock.advance(1)
        second_run += fail_ready_jobs(store)
    assert second_run == first_run


def test_retry_leaves_descendants_that_do_not_match(store):
    flow = add_flow(store, node("root", node("inside"), node("outside", queue="other")))
    store.send(CancelFlow(flow.ref))
    run_bulk(store, "retry", "", states=[State.CANCELLED], allowed=[QUEUE])
    assert flow.states() == {
        "root": "waiting_children",
        "inside": "waiting",
        "outside": "cancelled",
    }


def test_retried_group_runs_in_its_original_order(store):
    jobs, rerun = add_failed(store, 5, group_id="g"), []
    for _ in bulk_batches(
        store, "retry", states=[State.FAILED], group_id="g", limit=2, include_overtaken=True
    ):
        rerun += fail_ready_jobs(store)
    assert rerun == jobs


@pytest.mark.parametrize("action", ["cancel", "delete", "drain", "clean"])
def test_removing_a_job_frees_its_group_its_key_and_its_parent(store, action):
    flow = add_flow(store, node("parent", node("child", group_id="g", key="k", singleton=True)))
    follower = store.add_one(group_id="g")
    assert run_bulk(store, action, states=[State.WAITING], name="child").changed == 1
    successor = store.add_one(name="child", key="k", singleton=True)
    assert set(map(ref, store.claim(9))) == {flow.ref, follower, successor}


def test_cancel_signals_an_active_job_once(store):
    store.add(new_job(), new_job())
    running, states = store.start(), [State.WAITING, State.ACTIVE]
    assert run_bulk(store, "cancel", states=states, reason="obsolete") == BulkResult(1, signalled=1)
    (interrupt,) = (effect for effect in store.effects if isinstance(effect, protocol.Interrupted))
    assert (interrupt.token, interrupt.reason) == (running.token, "obsolete")
    assert run_bulk(store, "cancel", states=states) == BulkResult(skipped=1)


def test_delete_skips_jobs_with_an_active_or_unauthorized_descendant(store):
    busy = add_flow(store, node("root", node("middle", node("active")), node("idle", node("leaf"))))
    foreign = add_flow(store, node("root", node("child", queue="other")))
    store.start()
    assert run_bulk(
        store, "delete", states=[State.WAITING_CHILDREN], allowed=[QUEUE]
    ) == BulkResult(2, skipped=3)
    assert (list(busy.states()), list(foreign.states())) == (
        ["root", "middle", "active"],
        ["root", "child"],
    )
    assert run_bulk(store, "delete", states=[State.WAITING_CHILDREN], force=True) == BulkResult(5)


def test_descendants_limit_the_size_of_a_batch(store, monkeypatch):
    monkeypatch.setattr(subtrees, "MAX_DESCENDANTS", 4)
    for width in (6, 2, 2, 2, 2):
        add_flow(store, node("root", *(node(f"leaf-{n}", queue="other") for n in range(width))))
    assert [
        one.changed for one in bulk_batches(store, "delete", states=[State.WAITING_CHILDREN])
    ] == [7, 6, 6]


def test_action_ignores_a_queue_that_is_created_in_the_same_transaction(added, store):
    cancel = BulkBatch(BulkAction.CANCEL, JobFilter(states=[State.WAITING]))
    assert store.batch(AddJobs([new_job("new")]), cancel)[1].outcome == BulkResult(1)


def test_drain_removes_only_jobs_that_have_never_started(store):
    active, retrying = store.add(new_job(), new_job())
    store.settle(fail(store.claim(2)[1]))
    flow = add_flow(store, node("parent", node("child")))
    due, delayed = store.add(new_job(delay_ms=5), new_job(delay_ms=99_000))
    store.clock.advance(9_000)
    assert run_bulk(store, "drain", states=[State.WAITING], limit=1).changed == 2
    assert logged(store, events.Kind.REMOVED) == [flow["child"].number, due.number]
    assert all(map(store.exists, (active, retrying, flow.ref, delayed)))


def test_clean_respects_age_and_limit_and_reports_more(store):
    jobs = store.add(*[new_job()] * 5)
    store.settle(*map(complete, store.claim(3)))
    store.clock.advance(1)
    store.settle(complete(store.start()))
    store.clock.advance(999)
    results = bulk_batches(
        store, "clean", states=[State.COMPLETED, State.WAITING], older_than_ms=1_000, limit=2
    )
    assert [(one.changed, one.next is not None) for one in results] == [(2, True), (2, False)]
    assert list(filter(store.exists, jobs)) == [jobs[3]]


@pytest.mark.parametrize("action", ["drain", "clean", "obliterate"])
def test_emptying_a_queue_keeps_its_schedulers_and_templates(store, action):
    spec = SchedulerSpec(every_ms=1_000, concurrency_policy=2, job=new_job())
    uid = store.send(UpsertScheduler("tick", spec)).scheduler.uid
    store.send(UpsertTemplate("report", TemplateSpec(flat(node("root")))))
    for _ in range(2):
        store.clock.advance(1_000)
        store.send(FireDue([uid], store.now_ms))
        store.send(RunTemplate("report"))
        assert run_bulk(store, action).changed == 2
    assert run_bulk(store, action, "unknown").reason == "QUEUE_NOT_FOUND"


def test_obliterate_pauses_the_queue_and_then_removes_everything(store, monkeypatch):
    monkeypatch.setattr(obliteration, "MAX_KEYS", 2)
    store.send(configure(max_active=2))
    store.add(*(new_job(key=f"k{n}", group_id=f"g{n}") for n in range(5)))
    running = store.start()
    for result in bulk_batches(store, "obliterate", force=True, limit=2):
        if result.changed:
            assert store.claim() == []
    assert store.settle(complete(running)).rejected[0].reason == "LEASE_LOST"
    store.reopen()
    assert [store.rows()[table] for table in ("jobs", "receipts", "groups")] == [[], [], []]
    assert run_bulk(store, "obliterate").reason == "QUEUE_NOT_FOUND"
    store.add(*(new_job(key=f"k{n}") for n in range(5)))
    assert len(store.claim(9)) == 5


def test_rejected_obliterate_changes_nothing(store):
    def rejection(queue=QUEUE, **fields):
        before = store.rows()
        reason = run_bulk(store, "obliterate", queue, limit=1, **fields).reason
        assert store.rows() == before
        return reason

    store.add(new_job(), new_job())
    add_flow(store, node("root", node("child", queue="other")))
    assert rejection(allowed=[QUEUE]) == "SCOPE_MISSING"
    store.start("other")
    assert rejection() == rejection("other") == "JOB_ACTIVE"
    store.send(ApplyQueue(QUEUE, QueueSettings(), owner=Owner("Queue", "team", "q", "u", 1)))
    assert rejection(force=True) == "OWNED_BY_CRD"


@pytest.mark.parametrize("was_paused", [False, True])
def test_obliterate_that_is_rejected_partway_lifts_only_its_own_pause(store, was_paused):
    store.add(new_job(), new_job())
    add_flow(store, node("root", node("child", queue="other")))
    store.add_one()
    store.send(UpdateQueue(QUEUE, paused=was_paused))
    batches = bulk_batches(store, "obliterate", limit=1)
    assert any(result.changed for result in batches)
    store.start("other")
    assert list(batches)[-1].reason == "JOB_ACTIVE"
    assert len(store.claim()) == (not was_paused)


def test_obliterate_that_is_rejected_in_a_later_batch_keeps_the_schedulers(
    schedules, store, monkeypatch
):
    monkeypatch.setattr(bulk_selection, "MAX_SCANNED", 1)
    schedules.define()
    store.add_one()
    add_flow(store, node("parent", node("child", queue="other")))
    store.start("other")
    assert run_bulk(store, "obliterate", remove_schedulers=True).reason == "JOB_ACTIVE"
    schedules.after(1_000)
    assert schedules.get().run_count == 1
