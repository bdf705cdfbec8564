"""A failed job outlives the default retention time, but nothing else about it does."""

import pytest

from anvilmq_broker.domain.messages.adding import AddJobs, PolicyPatch
from anvilmq_broker.domain.messages.admin import BulkAction, RedriveJob
from anvilmq_broker.domain.messages.flows import RetryFlow
from anvilmq_broker.domain.messages.jobs import DeleteJob, JobFilter, ListJobs, RetryJob
from anvilmq_broker.domain.messages.storage import GetStorageInfo
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.state import State
from tests.support import bundles
from tests.support.bulk_actions import bulk_batches, run_bulk
from tests.support.graphs import add_graph, step
from tests.support.rules import rule
from tests.support.trees import add_flow, node
from tests.unit.conformance.queues.finishing import end

pytestmark = [rule("1.12"), pytest.mark.usefixtures("consistent_store")]

DAY = 86_400_000
KIB = 1 << 10


def wait_days(store, days):
    store.clock.advance(days * DAY)
    store.prune_all()


def old_failure(store, **fields):
    job = end(store, State.FAILED, **fields)
    wait_days(store, 8)
    return job


def failed_graph(store, data=None):
    graph = add_graph(store, step("charge", data=data), step("ship", "charge"))
    graph.complete("charge")
    graph.fail("ship")
    return graph


@pytest.fixture
def room_for_100_kib(monkeypatch):
    monkeypatch.setattr(retention, "MAX_OLD_FAILURE_BYTES", 100 * KIB)


def deleted_count(store):
    return store.query(GetStorageInfo(skip_counts=True)).deleted_failure_count


def test_failed_job_can_be_read_and_retried_after_a_year(store):
    job = old_failure(store, data=b'"DE-17"')
    store.reopen()
    wait_days(store, 365)
    assert store.job(job).data == b'"DE-17"'
    assert store.job(job).is_old_failure
    store.send(RetryJob(job))
    assert not store.job(job).is_old_failure
    store.settle_one(bundles.complete(store.start()))
    wait_days(store, 2)
    assert not store.exists(job)


def test_old_failure_does_not_keep_retention_busy(store):
    old_failure(store)
    store.reopen()
    assert store.store.prune_at_ms() is None


def test_failed_graph_resumes_with_its_completed_steps_after_a_month(store):
    graph = failed_graph(store)
    wait_days(store, 30)
    assert graph.job("ship").is_old_failure
    store.send(RetryFlow(graph.ref))
    graph.complete("ship")
    assert graph.states() == {"": "completed", "charge": "completed", "ship": "completed"}


def test_cancelled_graph_is_removed_with_its_failed_step(store):
    graph = add_graph(store, step("charge"), step("approve", signal=0))
    graph.fail("charge")
    store.cancel(graph.ref)
    wait_days(store, 8)
    assert store.store.counts() == {}


@pytest.mark.parametrize(
    "options", [{"retain_failed_ms": 7 * DAY}, {"keep_failed": 100}], ids=["time", "count"]
)
def test_own_retention_still_removes_a_failed_job(store, options):
    assert not store.exists(old_failure(store, policy=bundles.policy(**options)))


@pytest.mark.parametrize(
    "settings",
    [{"defaults": PolicyPatch(retain_failed_ms=7 * DAY)}, {"max_failed": 100}],
    ids=["time", "count"],
)
def test_queues_retention_still_removes_a_failed_job(store, settings):
    store.send(bundles.configure(**settings))
    assert not store.exists(old_failure(store))


def failed_report(store, **child_fields):
    """Fail a job in the default queue after its child in another queue has completed."""
    tree = add_flow(store, node("report", node("record", queue="personal", **child_fields)))
    store.settle_one(bundles.complete(store.start("personal")))
    store.settle_one(bundles.fail(store.start(), non_retryable=True))
    return tree


def report_with_retention(store, source, retain_ms):
    if source == "job":
        return failed_report(store, policy=bundles.policy(retain_completed_ms=retain_ms))
    store.send(bundles.configure("personal", defaults=PolicyPatch(retain_completed_ms=retain_ms)))
    return failed_report(store)


@pytest.mark.parametrize("source", ["job", "queue"])
@pytest.mark.parametrize(("retained_days", "kept_days"), [(1, 6), (30, 29)])
def test_old_failure_does_not_keep_a_child_past_a_time_that_is_set_for_it(
    store, source, retained_days, kept_days
):
    tree = report_with_retention(store, source, retained_days * DAY)
    wait_days(store, kept_days)
    assert tree.states() == {"report": "failed", "record": "completed"}
    store.reopen()
    wait_days(store, 2)
    assert tree.states() == {}
    assert deleted_count(store) == 0


@pytest.mark.parametrize("source", ["job", "queue"])
def test_old_failure_stays_with_a_child_that_is_kept_forever(store, source):
    tree = report_with_retention(store, source, retention.FOREVER_MS)
    wait_days(store, 365)
    assert tree.states() == {"report": "failed", "record": "completed"}


def test_old_failure_stays_if_its_childs_queue_sets_a_time_only_for_failed_jobs(store):
    store.send(bundles.configure("personal", defaults=PolicyPatch(retain_failed_ms=DAY)))
    tree = failed_report(store)
    wait_days(store, 365)
    assert tree.states() == {"report": "failed", "record": "completed"}


def test_failed_graph_does_not_keep_a_step_past_its_queues_time(store):
    store.send(bundles.configure(defaults=PolicyPatch(retain_completed_ms=DAY)))
    failed_graph(store)
    wait_days(store, 8)
    assert store.store.counts() == {}


def test_new_time_of_the_queue_also_removes_existing_old_failures(store):
    job = old_failure(store)
    store.send(bundles.configure(defaults=PolicyPatch(retain_failed_ms=7 * DAY)))
    store.reopen()
    store.prune_all()
    assert not store.exists(job)
    assert deleted_count(store) == 0


def test_new_count_of_the_queue_leaves_existing_old_failures(store):
    job = old_failure(store)
    store.send(bundles.configure(max_failed=100_000))
    wait_days(store, 1)
    assert store.exists(job)


@rule("1.17")
def test_custom_id_stays_free_when_the_queue_starts_to_keep_failures_forever(store):
    job = old_failure(store, custom_id="payout-17")
    store.send(bundles.configure(defaults=PolicyPatch(retain_failed_ms=retention.FOREVER_MS)))
    store.prune_all()
    assert store.add_one(custom_id="payout-17") != job


def test_longer_retention_of_the_queue_makes_an_old_failure_ordinary_again(store):
    job = old_failure(store)
    store.send(bundles.configure(defaults=PolicyPatch(retain_failed_ms=30 * DAY)))
    store.prune_all()
    assert not store.job(job).is_old_failure
    wait_days(store, 23)
    assert not store.exists(job)


@rule("1.17")
def test_custom_id_is_free_after_seven_days(store):
    job = end(store, State.FAILED, custom_id="payout-17")
    wait_days(store, 6)
    assert store.add_one(custom_id="payout-17") == job
    wait_days(store, 2)
    assert store.query(ListJobs(JobFilter(custom_id="payout-17"), 10)).jobs == []
    assert store.add_one(custom_id="payout-17") != job


@rule("1.17")
@pytest.mark.parametrize("retain_ms", [None, retention.FOREVER_MS])
def test_listed_job_does_not_show_a_custom_id_that_leads_to_another_job(store, retain_ms):
    job = old_failure(store, custom_id="payout-17")
    store.send(bundles.configure(defaults=PolicyPatch(retain_failed_ms=retain_ms)))
    store.prune_all()
    (listed,) = store.query(ListJobs(JobFilter(states=[State.FAILED]), 10)).jobs
    assert (listed.custom_id, listed.former_custom_id) == ("", "payout-17")
    store.send(RetryJob(job))
    assert store.job(job).custom_id == "payout-17"


@rule("1.17")
def test_retry_is_refused_while_another_job_has_the_custom_id(store):
    job = old_failure(store, custom_id="payout-17")
    other = old_failure(store, custom_id="payout-18")
    holder = end(store, State.COMPLETED, custom_id="payout-17")
    assert store.send(RetryJob(job)).reason == "CUSTOM_ID_IN_USE"
    result = run_bulk(store, BulkAction.RETRY, states=[State.FAILED], include_old=True)
    assert (result.changed, result.skipped) == (1, 1)
    assert (store.state(job), store.state(other)) == (State.FAILED, State.WAITING)
    store.send(DeleteJob(holder))
    assert store.send(RetryJob(job)).state is State.WAITING


@rule("1.17")
def test_retry_takes_back_a_custom_id_that_is_free(store):
    job = old_failure(store, custom_id="payout-17")
    store.send(DeleteJob(store.add_one(custom_id="payout-17")))
    assert store.send(RetryJob(job)).warnings == ()
    assert store.add_one(custom_id="payout-17") == job


def test_idempotency_key_is_free_after_its_own_time(store):
    job = old_failure(store, key="payout-17")
    assert store.add_one(key="payout-17") != job


@rule("1.11")
@pytest.mark.parametrize("dry_run", [True, False])
def test_retry_by_filter_skips_and_counts_old_failures(store, dry_run):
    old = old_failure(store)
    end(store, State.FAILED)
    (result,) = bulk_batches(store, BulkAction.RETRY, states=[State.FAILED], dry_run=dry_run)
    assert (result.changed, result.skipped, result.old_failures) == (1, 1, 1)
    assert list(result.skip_reasons) == ["OLD_FAILURE"]
    assert store.state(old) is State.FAILED


@rule("1.11")
def test_retry_by_filter_skips_the_jobs_inside_an_old_flow(store):
    graph = failed_graph(store)
    tree = add_flow(store, node("parent", node("child", on_failure=2)))
    store.settle_one(bundles.fail(store.start(), non_retryable=True))
    before = (graph.states(), tree.states())
    wait_days(store, 8)
    assert tree.states() == {"parent": "failed", "child": "failed"}
    assert run_bulk(store, BulkAction.RETRY, states=[State.FAILED]).changed == 0
    assert (graph.states(), tree.states()) == before


@rule("1.11")
def test_retry_by_filter_includes_old_failures_on_request(store):
    old = old_failure(store)
    assert run_bulk(store, BulkAction.RETRY, states=[State.FAILED], include_old=True).changed == 1
    assert store.state(old) is State.WAITING


@rule("1.11")
def test_retry_by_filter_still_includes_a_job_that_has_halted_its_group_for_a_month(store):
    store.send(bundles.configure(on_group_failure=2))
    job = end(store, State.FAILED, group_id="account-1")
    wait_days(store, 30)
    assert run_bulk(store, BulkAction.RETRY, states=[State.FAILED]).changed == 1
    assert store.state(job) is State.WAITING


def letter_of_old_failure(store, **fields):
    store.send(bundles.configure(dead_letter_queue="dead"))
    job = old_failure(store, **fields)
    (letter,) = store.query(ListJobs(JobFilter("dead"), 10)).jobs
    return job, bundles.ref(letter)


@rule("1.22")
def test_redrive_by_filter_still_sends_back_a_waiting_letter_of_an_old_failure(store):
    job, _ = letter_of_old_failure(store)
    assert run_bulk(store, BulkAction.REDRIVE, "dead", states=[State.WAITING]).changed == 1
    assert store.state(job) is State.WAITING


@rule("1.22")
def test_redrive_is_still_refused_if_another_job_has_taken_the_custom_id(store):
    job, letter = letter_of_old_failure(store, custom_id="payout-17")
    store.add_one(custom_id="payout-17")
    assert store.send(RedriveJob(letter)).reason == "CUSTOM_ID_IN_USE"
    assert store.state(job) is State.FAILED


@rule("1.22")
@pytest.mark.parametrize(("include_old", "redriven"), [(False, 0), (True, 1)])
def test_redrive_by_filter_skips_a_letter_that_is_an_old_failure(store, include_old, redriven):
    letter_of_old_failure(store)
    store.settle_one(bundles.fail(store.start("dead"), non_retryable=True))
    wait_days(store, 8)
    (result,) = bulk_batches(
        store, BulkAction.REDRIVE, "dead", states=[State.FAILED], include_old=include_old
    )
    assert (result.changed, result.old_failures) == (redriven, 1 - redriven)


@pytest.mark.usefixtures("room_for_100_kib")
def test_oldest_failures_are_deleted_and_counted_beyond_the_limit(store):
    jobs = []
    for queue in ["mail", "payouts"] * 3:
        jobs.append(end(store, State.FAILED, queue=queue, data=bytes(30 * KIB)))
        store.clock.advance(1)
    store.prune_all()
    assert all(map(store.exists, jobs))
    wait_days(store, 8)
    store.reopen()
    assert [store.exists(job) for job in jobs] == [False] * 3 + [True] * 3
    assert deleted_count(store) == 3
    assert store.query(GetStorageInfo()).deleted_failure_queues == ("mail", "payouts")
    wait_days(store, 7)
    assert deleted_count(store) == 0


@pytest.mark.usefixtures("room_for_100_kib")
def test_limit_counts_the_steps_that_a_failed_graph_keeps(store):
    first = failed_graph(store, data="x" * 60 * KIB)
    store.clock.advance(1)
    second = failed_graph(store, data="x" * 60 * KIB)
    wait_days(store, 8)
    assert not store.exists(first.ref)
    assert sum(store.store.counts().values()) == len(second.states())
    assert deleted_count(store) == 1


@pytest.mark.usefixtures("room_for_100_kib")
@pytest.mark.parametrize("command", [RetryJob, DeleteJob])
def test_retried_or_deleted_failure_no_longer_counts_toward_the_limit(store, command):
    first = old_failure(store, queue="payouts", data=bytes(30 * KIB))
    store.send(command(old_failure(store, queue="reports", data=bytes(60 * KIB))))
    last = old_failure(store, data=bytes(60 * KIB))
    assert store.exists(first)
    assert store.exists(last)


def test_backlog_of_failures_is_kept_in_several_passes(store):
    store.send(AddJobs([bundles.new_job()] * 1_000))
    store.settle(*(bundles.fail(job, non_retryable=True) for job in store.claim(1_000)))
    trees = [add_flow(store, node("parent", node("child", on_failure=2))) for _ in range(50)]
    store.settle(*(bundles.fail(job, non_retryable=True) for job in store.claim(50)))
    wait_days(store, 8)
    assert store.store.counts() == {("mail", State.FAILED): 1_100}
    assert all(tree.job("parent").is_old_failure for tree in trees)
