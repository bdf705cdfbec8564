"""A queue with dead-letter settings adds one dead letter for each permanent failure (rule 1.16)."""

from itertools import pairwise

import pytest
from msgspec.structs import replace

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.messages.admin import (
    BulkResult,
    RedriveJob,
    UpdateJob,
)
from anvilmq_broker.domain.messages.attempts import ErrorInfo
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import AddFlows, NewNode
from anvilmq_broker.domain.messages.jobs import DeleteJob, JobFilter, ListJobs, RetryJob
from anvilmq_broker.domain.messages.queues import ApplyQueue, GetQueue, QueueSettings
from anvilmq_broker.domain.state import ChildFailure, State
from tests.support.bulk_actions import run_bulk
from tests.support.bundles import NO_BACKOFF, QUEUE, complete, fail, new_job, policy, release
from tests.support.rules import rule
from tests.support.upgrades import convert_old_rows


def configure(store, queue=QUEUE, **settings):
    return store.send(ApplyQueue(queue, QueueSettings(**settings)))


@rule("1.16")
@pytest.mark.parametrize(
    ("reason", "options", "end"),
    [
        ("attempts_exhausted", {"max_attempts": 1}, lambda store, job: store.settle(fail(job))),
        ("non_retryable", {}, lambda store, job: store.settle(fail(job, non_retryable=True))),
        ("stalled", {"max_stalled": 0}, lambda store, job: store.stall(job)),
        (
            "max_starts",
            {"max_attempts": 1, "max_starts": 1},
            lambda store, job: store.settle(release(job)),
        ),
    ],
)
def test_each_kind_of_failure_adds_a_dead_letter(store, reason, options, end):
    configure(store, dead_letter_queue="dead", dead_letter_job="report")
    store.reopen()
    job = store.add_one(
        data=b'{"id":1}', headers={"tenant": "a"}, labels={"k": "v"}, policy=policy(**options)
    )
    end(store, store.start())
    store.reopen()
    [letter] = store.claim(5, "dead")
    assert store.state(job) is State.FAILED
    assert (letter.name, letter.data, letter.labels) == ("report", b'{"id":1}', {"k": "v"})
    assert letter.headers == {
        "tenant": "a",
        "anvilmq-failed-id": ids.encode(job.created_ms, job.number),
        "anvilmq-failed-queue": QUEUE,
        "anvilmq-failed-name": new_job().name,
        "anvilmq-failed-reason": reason,
        "anvilmq-failed-message": store.job(job).finish_message,
    }


def test_other_outcomes_and_replayed_settlements_add_nothing(store):
    configure(store, dead_letter_queue="dead")
    store.add(*(new_job(data=b"%d" % number) for number in range(3)))
    done, retried, failed = store.claim(3)
    store.cancel(store.add_one())
    for _ in range(2):
        store.settle(
            complete(done), fail(retried), fail(failed, ErrorInfo("E", "m"), non_retryable=True)
        )
    assert [(job.name, job.data) for job in store.claim(5, "dead")] == [(new_job().name, b"2")]


def test_a_dead_letter_gets_no_dead_letter(store):
    configure(store, dead_letter_job="report")
    store.add_one()
    store.settle(fail(store.start(), non_retryable=True))
    letter = store.start()
    store.settle(fail(letter, non_retryable=True))
    assert (letter.name, store.claim(1)) == ("report", [])


def test_a_full_queue_still_receives_dead_letters(store):
    configure(store, dead_letter_queue="dead")
    configure(store, "dead", max_jobs=1)
    store.add(*(new_job(group_id=f"g{number}") for number in range(3)))
    store.settle(*(fail(job, non_retryable=True) for job in store.claim(3)))
    assert store.query(GetQueue("dead")).queues[0].counts[State.WAITING] == 3


def test_a_queue_cannot_be_its_own_dead_letter_queue_without_a_job_name(store):
    assert configure(store, dead_letter_queue=QUEUE).field == "config.dead_letter_queue"


def fail_next(store, queue=QUEUE):
    delivery = store.start(queue)
    store.settle(fail(delivery, non_retryable=True))
    return delivery


def letters(store, queue="dead"):
    return [
        JobRef(job.number, job.created_ms)
        for job in store.query(ListJobs(JobFilter(queue), oldest_first=True)).jobs
    ]


@rule("1.16")
def test_job_that_copies_the_headers_of_a_dead_letter_gets_its_own(store):
    configure(store, dead_letter_queue="dead")
    store.add_one()
    fail_next(store)
    copy = store.add_one(headers=store.start("dead").headers)
    fail_next(store)
    assert store.start("dead").headers["anvilmq-failed-id"] == ids.encode(
        copy.created_ms, copy.number
    )


@rule("1.16")
@pytest.mark.parametrize(
    ("route", "reached"), [("abc", "abc"), ("abca", "abc"), ("abcb", "abc"), ("abcdefgh", "abcdef")]
)
def test_chain_of_queues_ends_at_a_cycle_or_after_five_dead_letters(store, route, reached):
    for source, target in pairwise(route):
        configure(store, source, dead_letter_queue=target)
    store.add_one(queue="a")
    for queue in reached:
        fail_next(store, queue)
    assert [job for queue in set(route) for job in store.claim(1, queue)] == []


@rule("1.16")
@pytest.mark.parametrize("enabled", [False, True])
def test_expired_job_has_a_dead_letter_only_on_request(store, enabled):
    configure(store, dead_letter_queue="dead", dead_letter_expired=enabled)
    store.reopen()
    job = store.add_one(expires_after_ms=5)
    store.cancel(store.add_one())
    store.clock.advance(5)
    store.reap(expired=[job])
    assert [job.headers["anvilmq-failed-reason"] for job in store.claim(5, "dead")] == [
        "expired"
    ] * enabled


OPTIONS = {
    "data": b"order",
    "content_type": "text/plain",
    "priority": 7,
    "group_id": "tenant",
    "order_key": 12,
    "custom_id": "order-1",
    "headers": {"tenant": "7"},
    "labels": {"team": "shop"},
    "policy": policy(max_attempts=8, lease_ms=5_000, backoff=NO_BACKOFF, retain_completed_ms=9),
}


@rule("1.22")
@pytest.mark.parametrize("removed", [False, True])
def test_redrive_returns_a_job_with_its_original_options(store, consistent_store, removed):
    configure(store, dead_letter_queue="dead", dead_letter_job="report")
    job = store.add_one(**OPTIONS)
    first, before = fail_next(store), store.job(job)
    if removed:
        store.send(DeleteJob(job))
    store.reopen()
    redriven = store.send(RedriveJob(*letters(store)))
    assert (redriven.ref == job, redriven.queue, letters(store)) == (not removed, QUEUE, [])
    assert store.job(redriven.ref).policy == before.policy
    again = fail_next(store)
    assert replace(again, number=first.number, token=first.token, starts=1) == first
    assert len(letters(store)) == 1


@rule("1.22")
@pytest.mark.parametrize("removed", [False, True])
def test_redrive_uses_the_corrected_payload_of_the_dead_letter(store, removed):
    configure(store, dead_letter_queue="dead")
    job = store.add_one(data=b"wrong")
    fail_next(store)
    if removed:
        store.send(DeleteJob(job))
    [letter] = letters(store)
    store.send(UpdateJob(letter, b"right"))
    store.send(RedriveJob(letter))
    assert store.start().data == b"right"


@rule("1.22")
def test_redrive_does_not_repeat_a_job_that_has_been_retried(store):
    configure(store, dead_letter_queue="dead")
    job = store.add_one()
    fail_next(store)
    store.send(RetryJob(job))
    store.settle(complete(store.start()))
    assert store.send(RedriveJob(*letters(store))).state == State.COMPLETED
    assert (letters(store), store.claim(1)) == ([], [])


def test_redriven_dead_letter_can_be_sent_back_further(store):
    configure(store, dead_letter_queue="b")
    configure(store, "b", dead_letter_queue="dead")
    job = store.add_one()
    fail_next(store)
    second = fail_next(store, "b")
    store.send(DeleteJob(JobRef(second.number, second.created_ms)))
    restored = store.send(RedriveJob(*letters(store))).ref
    assert store.job(restored).headers == second.headers
    assert store.send(RedriveJob(restored)).ref == job


@rule("1.22")
@pytest.mark.parametrize(
    ("reason", "prepare", "allowed"),
    [
        ("CUSTOM_ID_IN_USE", lambda store: store.add_one(custom_id="order-1"), None),
        ("QUEUE_FULL", lambda store: (configure(store, max_jobs=1), store.add_one()), None),
        ("JOB_ACTIVE", lambda store: store.start("dead"), None),
        ("SCOPE_MISSING", lambda store: None, ["dead"]),
    ],
)
def test_rejected_redrive_changes_nothing(store, consistent_store, reason, prepare, allowed):
    configure(store, dead_letter_queue="dead")
    job = store.add_one(**OPTIONS)
    fail_next(store)
    store.send(DeleteJob(job))
    prepare(store)
    before = store.rows()
    assert store.send(RedriveJob(*letters(store), allowed)).reason == reason
    assert store.rows() == before


def test_redrive_retries_a_job_inside_its_flow_and_never_adds_it_alone(store, consistent_store):
    configure(store, dead_letter_queue="dead")
    child = NewNode(new_job(name="child"), 0, "child", ChildFailure.BLOCK_PARENT)
    flow = [NewNode(new_job(name="parent")), child]
    store.send(AddFlows([flow]))
    fail_next(store)
    store.send(RedriveJob(*letters(store)))
    delivery = fail_next(store)
    assert (delivery.name, delivery.node.key) == ("child", "child")
    store.send(DeleteJob(delivery.node.flow))
    assert "cannot be restored" in store.send(RedriveJob(*letters(store))).message


@rule("1.22")
def test_bulk_redrive_sends_back_only_the_matching_dead_letters(store, consistent_store):
    configure(store, dead_letter_queue="dead")
    store.add(*(new_job(name="ab"[number % 2], data=b"%d" % number) for number in range(60)))
    store.settle(*(fail(job, non_retryable=True) for job in store.claim(60)))
    ordinary = store.add_one(queue="dead", name="a", headers=store.job(letters(store)[0]).headers)
    assert "is not a dead letter" in store.send(RedriveJob(ordinary)).message
    assert run_bulk(store, "redrive", "dead", failed_in="other") == BulkResult(0)
    assert run_bulk(store, "redrive", "dead", name="a", dry_run=True).changed == 30
    assert run_bulk(store, "redrive", "dead", name="a", failed_in=QUEUE) == BulkResult(30)
    assert [job.data for job in store.claim(60)] == [b"%d" % number for number in range(0, 60, 2)]
    assert len(letters(store)) == 31


def complete_and_remove(store, job):
    store.settle(complete(store.start()))
    store.send(DeleteJob(job))


@pytest.fixture
def failed(store):
    """Provide a failed job that has a dead letter."""
    configure(store, dead_letter_queue="dead")
    job = store.add_one()
    fail_next(store)
    return job


@rule("1.22")
@pytest.mark.parametrize("by_filter", [False, True])
def test_redrive_does_not_repeat_a_retried_job_after_its_removal(store, failed, by_filter):
    if by_filter:
        run_bulk(store, "retry", states=[State.FAILED])
    else:
        store.send(RetryJob(failed))
    complete_and_remove(store, failed)
    store.reopen()
    redriven = store.send(RedriveJob(*letters(store)))
    assert store.claim(1) == []
    assert redriven.already_retried
    assert letters(store) == []


@rule("1.22")
def test_removed_job_with_two_dead_letters_is_added_once(store, failed):
    store.send(RetryJob(failed))
    fail_next(store)
    store.send(DeleteJob(failed))
    results = [store.send(RedriveJob(letter)) for letter in letters(store)]
    assert len(store.claim(5)) == 1
    assert [result.already_retried for result in results] == [False, True]


@rule("1.22")
@pytest.mark.parametrize("is_cancelled", [False, True])
def test_dead_letter_applies_again_if_the_retry_never_completes(store, failed, is_cancelled):
    store.send(RetryJob(failed))
    if is_cancelled:
        store.cancel(failed)
    store.send(DeleteJob(failed))
    store.send(RedriveJob(*letters(store)))
    assert len(store.claim(5)) == 1


@rule("1.22")
@pytest.mark.parametrize("removed", [False, True])
def test_dry_run_of_a_redrive_changes_nothing(store, consistent_store, failed, removed):
    if removed:
        store.send(DeleteJob(failed))
    [letter] = letters(store)
    planned = store.send(RedriveJob(letter, dry_run=True))
    assert (letters(store), store.claim(1)) == ([letter], [])
    assert store.send(RedriveJob(letter)) == planned


def upgrade(store):
    """Reopen the store with its dead letters as an earlier release left them."""
    unlink = "UPDATE job_bodies SET failed_id = NULL, was_retried = NULL"
    convert_old_rows(store.store.database, unlink)
    store.reopen()


@rule("1.22")
@pytest.mark.parametrize("is_retried_first", [False, True])
def test_dead_letter_of_an_earlier_release_records_a_retry(store, failed, is_retried_first):
    if is_retried_first:
        store.send(RetryJob(failed))
    upgrade(store)
    if not is_retried_first:
        store.send(RetryJob(failed))
    complete_and_remove(store, failed)
    assert store.send(RedriveJob(*letters(store))).already_retried


@rule("1.22")
def test_redrive_of_a_job_that_an_earlier_release_removed_runs_with_a_warning(store, failed):
    store.send(DeleteJob(failed))
    upgrade(store)
    [warning] = store.send(RedriveJob(*letters(store))).warnings
    assert "does not record whether a retry completed it" in warning
    assert len(store.claim(5)) == 1


@rule("1.22")
def test_repeated_redrive_of_one_letter_runs_its_job_once(store, failed):
    [letter] = letters(store)
    store.send(RedriveJob(letter))
    store.settle(complete(store.start()))
    assert store.send(RedriveJob(letter)).reason == "JOB_NOT_FOUND"
    assert store.claim(5) == []


HEADERS_ONLY = "UPDATE job_bodies SET failed_job = substr(failed_job, 1, 0), failed_id = NULL"


@rule("1.22")
def test_removed_job_that_only_a_header_names_is_not_added_without_its_options(store, failed):
    convert_old_rows(store.store.database, HEADERS_ONLY)
    store.send(DeleteJob(failed))
    assert "cannot be restored" in store.send(RedriveJob(*letters(store))).message


@rule("1.22")
def test_dead_letter_that_names_its_job_only_in_a_header_retries_it(store, failed):
    convert_old_rows(store.store.database, HEADERS_ONLY)
    assert store.send(RedriveJob(*letters(store))).ref == failed
    assert len(store.claim(5)) == 1
