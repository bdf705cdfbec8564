"""Commands that are split into tasks finish correctly despite a restart between any two tasks."""

import pytest

from anvilmq_broker.domain import costs
from anvilmq_broker.domain.messages.admin import BulkAction, BulkBatch, RedriveJob
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import AddFlows, NewNode
from anvilmq_broker.domain.messages.jobs import DeleteJob, JobFilter, ListJobs, RetryJob
from anvilmq_broker.domain.messages.long_calls import BulkAccepted, RunDeferred
from anvilmq_broker.domain.messages.maintenance import FollowClock
from anvilmq_broker.domain.messages.repairs import RepairOptions, RepairScheduler
from anvilmq_broker.domain.queues.rate_limit import RateLimit
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.handlers.flows import flows
from anvilmq_broker.store.handlers.graphs import progress
from anvilmq_broker.store.handlers.groups import gate
from anvilmq_broker.store.protocol import BLOCKED
from tests.support import bundles, graphs
from tests.support.bundles import complete, fail, new_job, policy
from tests.support.rules import rule
from tests.support.trees import add_flow, flat, node
from tests.unit.conformance.grouping import configure, member, members, names, run_all
from tests.unit.conformance.scheduling import SECOND

pytestmark = pytest.mark.usefixtures("consistent_store")

HOUR = 3_600_000
BULK = AddFlows(
    [
        flat(node("root", node("leaf", data=b"%d" % n, group_id=f"g{n}"), key=f"k{n}"))
        for n in range(5)
    ]
)


@pytest.fixture(autouse=True)
def small_tasks(monkeypatch):
    monkeypatch.setattr(costs, "MAX_NODES_PER_TRANSACTION", 4)
    monkeypatch.setattr(flows, "NODES_PER_TASK", 4)
    monkeypatch.setattr(gate, "_PAGE_SIZE", 2)


def claims_between_tasks(store):
    """Restart, claim and run the next task until none is left. Return the number of jobs in each
    claim.
    """
    claimed = []
    while store.store.has_deferred_work():
        store.reopen()
        claimed.append(len(store.claim(9)))
        store.send(RunDeferred())
    return claimed


def test_accepted_bulk_add_creates_every_flow_once(store):
    assert store.send(BULK) == BulkAccepted()
    assert claims_between_tasks(store) == [0, 2, 2]
    assert [job.data for job in store.claim(9)] == [b"4"]
    assert store.rows()["pending_steps"] == []


def test_group_waits_for_a_later_task_with_a_lower_order_key(store):
    jobs = [
        member("a2", order_key=2),
        *members("b1 b2 b3"),
        member("a1", order_key=1),
        member("b4"),
    ]
    store.send(AddFlows([[NewNode(job)] for job in jobs]))
    store.send(RunDeferred())
    store.reopen()
    assert store.store.violations() == []
    assert run_all(store) == "b1 b2 b3"
    store.send(RunDeferred())
    assert run_all(store) == "a1 b4 a2"


def test_resend_after_a_restart_waits_and_is_recognized(store):
    store.send(BULK)
    store.reopen()
    assert store.store.must_wait(BULK)
    assert store.send(AddFlows(BULK.flows[-1:])) == BLOCKED
    claims_between_tasks(store)
    assert store.send(BULK).metadata["same_request"] == "true"


def test_retry_cannot_take_a_reserved_key(store):
    store.add(new_job(name="root", key="k4", singleton=True))
    (job,) = store.claim()
    store.settle(complete(job))
    store.send(BULK)
    assert store.send(RetryJob(JobRef(job.number, job.created_ms))) == BLOCKED
    completed = JobFilter(job.queue, [State.COMPLETED])
    assert store.send(BulkBatch(BulkAction.RETRY, completed)) == BLOCKED


def test_due_jobs_start_while_a_longer_ordering_delay_is_applied(store):
    store.add(
        *map(member, "abcde"), member("f", order_key=store.now_ms - HOUR), new_job(name="ungrouped")
    )
    configure(store, ordering_delay_ms=500)
    assert store.store.has_deferred_work()
    assert names(store.claim(9)) == "f ungrouped"


def test_bulk_add_with_an_invalid_last_flow_stores_nothing(store):
    add_flow(store, node("root", key="k4"))
    before = store.rows()
    assert store.send(BULK).index == 4
    assert store.rows() == before


def test_no_job_starts_early_after_the_ordering_delay_is_raised(store):
    store.add(*map(member, "abcde"))
    configure(store, ordering_delay_ms=900)
    configure(store, ordering_delay_ms=500)
    assert claims_between_tasks(store) == [0, 0]
    store.clock.advance(499)
    assert store.claim(9) == []
    store.clock.advance(1)
    assert len(store.claim(9)) == 5


def test_claims_continue_while_a_new_rate_limit_is_applied(store):
    configure(store, group_rate_limit=RateLimit(1, HOUR))
    store.add(*map(member, "abcde" * 2))
    store.settle(*map(complete, store.claim(9)))
    configure(store, group_rate_limit=RateLimit(2, HOUR))
    assert [*claims_between_tasks(store), len(store.claim(9))] == [2, 2, 1]


def test_every_group_follows_a_clock_that_is_set_back(store):
    configure(store, ordering_delay_ms=500)
    store.add(*map(member, "abcde"))
    store.clock.set_wall(store.now_ms - HOUR)
    store.send(FollowClock(HOUR))
    assert claims_between_tasks(store) == [0, 0]
    store.clock.advance(500)
    assert len(store.claim(9)) == 5


def reserve(store, **fields):
    """Begin a bulk add whose last flow is a job with these fields."""
    accepted = store.send(AddFlows([*BULK.flows, [NewNode(new_job("late", **fields))]]))
    assert accepted == BulkAccepted()


@rule("1.22")
@pytest.mark.parametrize("by_filter", [False, True])
def test_redrive_cannot_take_a_reserved_custom_id(store, by_filter):
    store.send(bundles.configure("late", dead_letter_queue="dead"))
    job = store.add_one(queue="late", name="old", custom_id="order")
    store.settle(fail(store.start("late"), non_retryable=True))
    store.send(DeleteJob(job))
    [letter] = store.query(ListJobs(JobFilter("dead"))).jobs
    redrive = RedriveJob(bundles.ref(letter))
    if by_filter:
        redrive = BulkBatch(BulkAction.REDRIVE, JobFilter("dead"))
    reserve(store, name="new", custom_id="order")
    assert store.send(redrive) == BLOCKED
    graphs.run_deferred_work(store)
    store.send(redrive)
    assert names(store.claim(9, "late")) == "new"
    assert store.exists(bundles.ref(letter))


@rule("9.9")
def test_retry_of_a_graph_by_filter_cannot_take_a_reserved_key(store):
    singleton = {"queue": "late", "idempotency_key": "k", "idempotency_mode": 2}
    graphs.add_graph(store, graphs.step("load", job=singleton))
    store.settle(fail(store.start("late")))
    reserve(store, name="load", key="k", singleton=True)
    retry = BulkBatch(BulkAction.RETRY, JobFilter("late", [State.FAILED]))
    assert store.send(retry) == BLOCKED
    graphs.run_deferred_work(store)
    assert list(store.send(retry).skip_reasons) == ["KEY_HELD"]
    assert len(store.claim(9, "late")) == 1


@rule("9.12")
def test_nested_template_in_a_reserved_group_starts_after_the_bulk_add(store):
    graphs.store_template(
        store, "inner", graphs.step("nested", job={"queue": "late", "group_id": "g"})
    )
    first = graphs.step("first", job={"queue": "late"})
    graphs.add_graph(store, first, graphs.step("inner", "first", template="inner"))
    running = store.start("late")
    reserve(store, name="bulk", group_id="g")
    store.settle(complete(running))
    assert store.claim(9, "late") == []
    graphs.run_deferred_work(store)
    for name in ("bulk", "nested"):
        (job,) = store.claim(9, "late")
        assert job.name == name
        store.settle(complete(job))


def fail_first_tick(schedules, **fields):
    schedules.define(every_ms=HOUR, job=new_job("late", policy=policy(max_attempts=1), **fields))
    schedules.after(HOUR, HOUR)
    schedules.store.settle(fail(schedules.store.start("late")))


@rule("6.17")
def test_repair_in_a_reserved_group_starts_its_run_after_the_bulk_add(schedules, store):
    fail_first_tick(schedules, name="repaired", group_id="g")
    schedules.send(RepairScheduler("s", RepairOptions(0, from_start=True)))
    reserve(store, name="bulk", group_id="g")
    schedules.after(SECOND)
    assert store.claim(9, "late") == []
    graphs.run_deferred_work(store)
    schedules.after(SECOND)
    for name in ("bulk", "repaired"):
        (job,) = store.claim(9, "late")
        assert job.name == name
        store.settle(complete(job))
    schedules.after(SECOND)
    assert store.claim(9, "late") == []


@rule("6.17")
def test_plan_of_a_repair_that_needs_a_reserved_key_waits(schedules, store):
    fail_first_tick(schedules, key="k", singleton=True)
    reserve(store, key="k", singleton=True)
    assert schedules.send(RepairScheduler("s", RepairOptions(0))) == BLOCKED
    assert schedules.get().health.repair is None


@pytest.fixture
def unstarted_graph(store, monkeypatch):
    """Provide a graph with clean-up, whose start has been left to a task."""
    late = {"queue": "late"}
    with monkeypatch.context() as patch:
        patch.setattr(progress, "BUDGET", 0)
        undo = graphs.step("undo", job=late)
        graph = graphs.add_graph(store, graphs.step("load", job=late), finally_steps=[undo])
    assert store.store.has_deferred_work()
    return graph


@rule("9.10")
def test_tasks_of_different_kinds_do_not_displace_each_other(store, unstarted_graph):
    store.add(member("a"))
    reserve(store, name="bulk")
    configure(store, ordering_delay_ms=500)
    graphs.run_deferred_work(store)
    assert sorted(job.name for job in store.claim(9, "late")) == ["bulk", "load"]


@rule("9.8")
def test_graph_that_is_cancelled_before_it_starts_runs_only_its_clean_up(store, unstarted_graph):
    store.cancel(unstarted_graph.ref)
    graphs.run_deferred_work(store)
    (undo,) = store.claim(9, "late")
    assert undo.name == "undo"
    store.settle(complete(undo))
    assert store.state(unstarted_graph.ref) is State.CANCELLED


@rule("9.7")
def test_approval_that_two_tasks_examine_keeps_waiting(store, monkeypatch):
    steps = graphs.step("a"), graphs.step("b"), graphs.step("go", "a", "b", signal=0)
    graph = graphs.add_graph(store, *steps, graphs.step("ship", "go"))
    with monkeypatch.context() as patch:
        patch.setattr(progress, "BUDGET", 0)
        graph.complete("a")
    graph.complete("b")
    graphs.run_deferred_work(store)
    assert store.claim(9) == []
    graph.signal("go")
    assert names(store.claim(9)) == "ship"
