"""A retry needs consent if it may run a job after a later one of its group."""

import pytest

from anvilmq_broker.domain.messages.admin import BulkAction, RedriveJob
from anvilmq_broker.domain.messages.flows import RetryFlow
from anvilmq_broker.domain.messages.groups import ResumeGroup, UpdateGroup
from anvilmq_broker.domain.messages.jobs import DeleteJob, JobFilter, ListJobs, RetryJob
from anvilmq_broker.domain.queues.rate_limit import RateLimit
from anvilmq_broker.domain.state import State
from tests.support.bulk_actions import bulk_batches, run_bulk
from tests.support.bundles import QUEUE, complete, fail, ref
from tests.support.graphs import add_graph, step
from tests.support.rules import rule
from tests.unit.conformance.grouping import HALT, configure, member, members, run_all

DAY = 86_400_000
FAILED = [State.FAILED]

pytestmark = rule("3.9")


@pytest.fixture
def store(store):
    yield store
    assert store.store.violations() == []


def fail_next(store, count=1):
    for _ in range(count):
        store.settle(fail(store.start(), non_retryable=True))


def needs_force(outcome):
    return getattr(outcome, "metadata", {}).get("needs_force")


def letters(store):
    return [ref(job) for job in store.query(ListJobs(JobFilter("dead"), 9, oldest_first=True)).jobs]


@pytest.mark.parametrize("is_successor_removed", [False, True])
def test_retry_after_a_later_job_needs_force_and_warns(store, is_successor_removed):
    first, second = store.add(*members("a1 a2"))
    fail_next(store)
    assert run_all(store) == "a2"
    if is_successor_removed:
        store.send(DeleteJob(second))
    store.add(member("a3"))
    assert needs_force(store.send(RetryJob(first))) == "overtaken"
    (warning,) = store.send(RetryJob(first, force=True)).warnings
    assert "out of order" in warning
    assert run_all(store) == "a1 a3"


def test_retry_while_a_later_job_is_running_needs_force(store):
    first, _ = store.add(*members("a1 a2"))
    fail_next(store)
    store.start()
    assert needs_force(store.send(RetryJob(first))) == "overtaken"


def test_retry_before_any_later_job_has_started_needs_no_consent(store):
    (first,) = store.add(member("a1"))
    fail_next(store)
    store.clock.advance(DAY - 1)
    store.prune_all()
    store.reopen()
    store.add(member("a2"))
    assert store.send(RetryJob(first)).warnings == ()
    assert run_all(store) == "a1 a2"


def test_filter_retries_a_groups_last_job_until_it_becomes_an_old_failure(store):
    store.add(member("a1"))
    fail_next(store)
    store.clock.advance(7 * DAY - 1)
    store.prune_all()
    run_bulk(store, BulkAction.RETRY, states=FAILED)
    assert run_all(store) == "a1"


def test_empty_group_forgets_its_failure_after_a_week(store):
    (first,) = store.add(member("a1"))
    fail_next(store)
    store.clock.advance(7 * DAY)
    store.prune_all()
    assert store.rows()["groups"] == []
    assert needs_force(store.send(RetryJob(first))) == "overtaken"


def test_cancelled_jobs_need_consent_only_after_another_start(store):
    jobs = store.add(*members("a1 a2 a3"))
    for job in reversed(jobs):
        store.cancel(job)
    assert store.send(RetryJob(jobs[1])).warnings == ()
    assert store.send(RetryJob(jobs[2])).warnings == ()
    assert run_all(store) == "a2 a3"
    assert needs_force(store.send(RetryJob(jobs[0]))) == "overtaken"


def test_job_that_halts_its_group_needs_consent_only_after_it_was_skipped(store):
    configure(store, on_group_failure=HALT)
    first, _ = store.add(*members("a1 a2"))
    fail_next(store)
    # Earlier releases recorded only the halt.
    store.store.database.execute("UPDATE groups SET first_failed = NULL, first_failed_at = NULL")
    assert store.send(RetryJob(first)).warnings == ()
    store.send(ResumeGroup(QUEUE, "a"))
    fail_next(store)
    store.send(ResumeGroup(QUEUE, "a"))
    assert run_all(store) == "a2"
    assert needs_force(store.send(RetryJob(first))) == "overtaken"


@pytest.mark.parametrize("is_own_limit", [False, True])
def test_group_with_several_places_needs_no_consent(store, is_own_limit):
    if is_own_limit:
        store.send(UpdateGroup(QUEUE, "a", concurrency=2))
    else:
        configure(store, group_concurrency=2)
    first, _ = store.add(*members("a1 a2"))
    fail_next(store)
    assert run_all(store) == "a2"
    assert store.send(RetryJob(first)).warnings == ()


@pytest.mark.parametrize("dry_run", [False, True])
@pytest.mark.parametrize("skip_compensated", [False, True])
@pytest.mark.parametrize("action", [BulkAction.RETRY, BulkAction.REDRIVE])
def test_filter_skips_and_counts_overtaken_jobs(store, action, skip_compensated, dry_run):
    configure(store, dead_letter_queue="dead")
    store.add(*members("a1 b1 a2 a3"))
    fail_next(store, 3)
    assert run_all(store) == "a3"
    selection = {"states": FAILED} if action is BulkAction.RETRY else {"queue": "dead"}
    options = {"skip_compensated": skip_compensated, **selection}
    (result,) = bulk_batches(store, action, dry_run=dry_run, **options)
    assert (result.changed, result.skipped, result.overtaken) == (1, 2, 2)
    assert "a later job of group 'a' may have run" in result.skip_reasons["JOB_STATE"]
    assert run_all(store) == ("" if dry_run else "b1")
    run_bulk(store, action, include_overtaken=True, **options)
    assert run_all(store).replace("b1", "").split() == ["a1", "a2"]


@pytest.mark.parametrize("is_removed", [False, True])
def test_redrive_needs_force_only_for_an_overtaken_job(store, is_removed):
    configure(store, dead_letter_queue="dead")
    jobs = store.add(*members("a1 a2"))
    fail_next(store, 2)
    for job in jobs if is_removed else ():
        store.send(DeleteJob(job))
    first, second = letters(store)
    assert needs_force(store.send(RedriveJob(first))) == "overtaken"
    assert store.send(RedriveJob(second)).warnings == ()
    assert "out of order" in store.send(RedriveJob(first, force=True)).warnings[0]


@pytest.mark.parametrize("limits", [{}, {"group_rate_limit": RateLimit(1_000, 1_000)}])
@pytest.mark.parametrize("route", ["retry", "redrive", "redrive of removed jobs"])
def test_filter_keeps_the_order_of_consecutive_failures(store, route, limits):
    configure(store, dead_letter_queue="dead", **limits)
    jobs = store.add(*members("a1 a2 a3"))
    fail_next(store, 3)
    for job in jobs if "removed" in route else ():
        store.send(DeleteJob(job))
    action, selection = BulkAction.REDRIVE, {"queue": "dead"}
    if route == "retry":
        action, selection = BulkAction.RETRY, {"states": FAILED}
    (result,) = bulk_batches(store, action, **selection)
    assert (result.changed, result.overtaken) == (0, 3)
    run_bulk(store, action, include_overtaken=True, **selection)
    assert run_all(store) == "a1 a2 a3"


@pytest.mark.parametrize("limits", [{}, {"group_rate_limit": RateLimit(1_000, 1_000)}])
def test_filter_retries_the_latest_failure_each_time_if_it_follows_a_success(store, limits):
    configure(store, **limits)
    store.add(*members("a1 a2 a3"))
    fail_next(store)
    store.settle(complete(store.start()))
    for _ in range(3):
        fail_next(store)
        (result,) = bulk_batches(store, BulkAction.RETRY, states=FAILED)
        assert (result.changed, result.overtaken) == (1, 1)


def test_step_of_a_graph_needs_the_same_consent(store):
    graph = add_graph(store, step("a1", job={"group_id": "a"}))
    fail_next(store)
    store.add(member("a2"))
    assert run_all(store) == "a2"
    assert needs_force(store.send(RetryFlow(graph.ref))) == "overtaken"
    (result,) = bulk_batches(store, BulkAction.RETRY, states=FAILED)
    assert (result.changed, result.overtaken) == (0, result.skipped)
    run_bulk(store, BulkAction.RETRY, states=FAILED, include_overtaken=True)
    assert run_all(store) == "a1"


async def test_repair_of_a_schedule_needs_no_consent(api):
    job = {"queue": QUEUE, "name": "report", "group_id": "a", "policy": {"max_attempts": 1}}
    spec = {"schedule": {"every_ms": 60_000}, "job": job}
    await api.call("UpsertScheduler", scheduler={"name": "reports", "spec": spec})
    await api.engine.advance(60_000)
    (first,) = await api.claim(1, QUEUE)
    await api.settle(first, "FAIL")
    await api.engine.advance(60_000)
    assert await api.work() == ["report"]
    await api.call("RepairScheduler", name="reports", from_at_ms=1)
    await api.engine.advance(2_000)
    (again,) = await api.claim(1, QUEUE)
    assert again.job_id == first.job_id


def test_jobs_that_all_failed_run_in_order_if_the_first_retry_includes_overtaken_jobs(store):
    store.add(*members("a1 a2 a3"))
    fail_next(store, 3)
    run_bulk(store, BulkAction.RETRY, states=FAILED, include_overtaken=True)
    assert run_all(store) == "a1 a2 a3"
