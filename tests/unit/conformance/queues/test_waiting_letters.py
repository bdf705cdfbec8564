"""A dead letter that does not fit in its transaction or on the disk waits, and is never lost."""

import pytest

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.messages.admin import RedriveJob
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import AddFlows
from anvilmq_broker.domain.messages.jobs import DeleteJob, JobFilter, ListJobs, RetryJob
from anvilmq_broker.domain.messages.long_calls import AddLetters
from anvilmq_broker.domain.messages.storage import GetStorageInfo
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.protocol import Contained
from tests.support.bulk_actions import bulk_batches, run_bulk
from tests.support.bundles import QUEUE, complete, configure, fail, lease, new_job, policy
from tests.support.rules import rule
from tests.support.trees import flat, node

MIB = 1 << 20


@pytest.fixture(autouse=True)
def _dead_letter_queue(store):
    store.send(configure(QUEUE, dead_letter_queue="dead", dead_letter_expired=True))


@pytest.fixture
def full_disk(store, monkeypatch):
    monkeypatch.setattr(type(store.store.database), "has_capacity", lambda _: False)
    return monkeypatch


def waiting(store):
    return store.query(GetStorageInfo(skip_counts=True)).waiting_dead_letters


def claim_all(store, queue):
    deliveries = []
    while claimed := store.claim(50, queue):
        deliveries += claimed
    return deliveries


def reported(store):
    """Return the failed job's ID and the payload of each letter, in order."""
    return [(one.headers["anvilmq-failed-id"], one.data) for one in claim_all(store, "dead")]


def id_of(job):
    return ids.encode(job.created_ms, job.number)


def fail_all(store):
    store.settle(*(fail(one, non_retryable=True) for one in claim_all(store, QUEUE)))


@rule("1.16")
@pytest.mark.parametrize("cause", ["failure", "expiry", "stall"])
def test_large_letters_follow_in_order_in_transactions_of_bounded_size(store, cause):
    payloads = [bytes([index]) * MIB for index in range(20)]
    options = {"expires_after_ms": 1_000, "policy": policy(max_stalled=0)}
    jobs = [store.add_one(data=data, **options) for data in payloads]
    if cause == "failure":
        fail_all(store)
    elif cause == "stall":
        store.reap(stalled=[lease(one) for one in claim_all(store, QUEUE)])
    else:
        store.clock.advance(1_000)
        store.reap(expired=jobs)
    left = [waiting(store)]
    store.reopen()
    while left[-1]:
        store.send(AddLetters())
        left.append(waiting(store))
    assert left == [13, 9, 5, 1, 0]
    assert reported(store) == list(zip(map(id_of, jobs), payloads, strict=True))


@rule("1.16")
def test_small_letter_does_not_overtake_a_waiting_one(store, full_disk):
    first = store.add_one(data=b"1", headers={"tenant": "a"}, labels={"k": "v"})
    fail_all(store)
    full_disk.undo()
    second = store.add_one(data=b"2")
    fail_all(store)
    assert (waiting(store), reported(store)) == (2, [])
    store.send(AddLetters())
    letters = claim_all(store, "dead")
    assert [one.headers["anvilmq-failed-id"] for one in letters] == [id_of(first), id_of(second)]
    assert (letters[0].headers["tenant"], letters[0].labels) == ("a", {"k": "v"})


@rule("1.16")
@pytest.mark.usefixtures("full_disk")
@pytest.mark.parametrize("route", ["delete", "clean", "obliterate", "retention"])
def test_removing_a_failed_job_adds_its_waiting_letter(store, route):
    job = store.add_one(data=b"7", policy=policy(retain_failed_ms=1_000))
    fail_all(store)
    assert waiting(store) == 1
    if route == "delete":
        store.send(DeleteJob(job))
    elif route == "retention":
        store.clock.advance(2_000)
        store.prune_all()
    else:
        run_bulk(store, route, states=[State.FAILED] if route == "clean" else [])
    assert not store.exists(job)
    assert (waiting(store), reported(store)) == (0, [(id_of(job), b"7")])


@pytest.mark.usefixtures("full_disk")
def test_cleaning_moves_a_bounded_number_of_bytes_in_each_transaction(store):
    for _ in range(20):
        store.add_one(data=bytes(MIB))
    fail_all(store)
    batches = [one.changed for one in bulk_batches(store, "clean", states=[State.FAILED])]
    assert batches == [6, 6, 4, 4]
    assert len(reported(store)) == 20


@pytest.mark.usefixtures("full_disk")
def test_obliterating_a_queue_also_deletes_the_letters_that_it_sends_to_itself(store):
    store.send(configure(QUEUE, dead_letter_queue=QUEUE, dead_letter_job="report"))
    store.add_one()
    fail_all(store)
    run_bulk(store, "obliterate")
    assert (waiting(store), store.store.counts()) == (0, {})


@pytest.mark.usefixtures("full_disk")
def test_flow_with_too_many_waiting_letters_is_deleted_after_its_failed_jobs(store):
    children = [node(f"child-{index}", data=bytes(MIB)) for index in range(17)]
    [root] = store.send(AddFlows([flat(node("root", *children, queue="roots"))])).roots
    fail_all(store)
    refusal = store.send(DeleteJob(root))
    assert refusal.reason == "STORAGE_FULL"
    assert "job rm --state failed --force" in refusal.message
    run_bulk(store, "delete", states=[State.FAILED], force=True)
    assert store.send(DeleteJob(root)).count == 1
    assert len(reported(store)) == 17


@rule("1.22")
@pytest.mark.parametrize("is_deleted", [False, True])
def test_late_letter_does_not_repeat_a_job_that_a_retry_has_completed(
    added, store, full_disk, is_deleted
):
    fail_all(store)
    full_disk.undo()
    store.send(RetryJob(added))
    store.settle(complete(store.start()))
    if not is_deleted:
        store.send(AddLetters())
    store.send(DeleteJob(added))
    [letter] = store.query(ListJobs(JobFilter("dead"), 5)).jobs
    assert store.send(RedriveJob(JobRef(letter.number, letter.created_ms))).already_retried


@rule("8.5")
def test_damaged_letter_does_not_hold_up_the_others(store, full_disk):
    _, second = store.add(new_job(data=b"1"), new_job(data=b"2"))
    fail_all(store)
    full_disk.undo()
    store.store.database.execute("UPDATE waiting_letters SET letter = ? WHERE id = 1", b"\xc1")
    store.send(AddLetters())
    assert [type(effect) for effect in store.effects] == [Contained]
    store.send(AddLetters())
    assert (waiting(store), reported(store)) == (0, [(id_of(second), b"2")])
