"""Idempotency keys and singleton jobs."""

from typing import Any

import pytest

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.adding import AddedJobs, AddJobs, Earlier
from anvilmq_broker.domain.messages.attempts import Settle
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.receipts import (
    DeleteReceipt,
    FreedReceipt,
    GetReceipt,
    ListReceipts,
    ReceiptFound,
    ReceiptRecord,
    ReleaseReceipt,
)
from anvilmq_broker.domain.state import State
from tests.support.bundles import (
    NAME,
    NO_BACKOFF,
    QUEUE,
    complete,
    fail,
    lease,
    new_job,
    policy,
    release,
)
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver

DAY = 86_400_000


def add(store: StoreDriver, **fields: Any) -> AddedJobs | Rejection:
    """Add one job and return the outcome."""
    result = store.send(AddJobs([new_job(**fields)]))
    assert isinstance(result, AddedJobs | Rejection)
    return result


def add_duplicate(store: StoreDriver, **fields: Any) -> Earlier:
    """Add a duplicate job and return the existing job that it matched."""
    result = add(store, **fields)
    assert isinstance(result, AddedJobs)
    assert result.states == b""
    return result.earlier[0]


def receipt(store: StoreDriver, key: str = "k") -> Any:
    """Return the receipt for a key, or the rejection if there is none."""
    result = store.query(GetReceipt(QUEUE, NAME, key))
    return result.receipt if isinstance(result, ReceiptFound) else result


def finish(store: StoreDriver, job: JobRef, state: State) -> None:
    """Move the only job in the queue to a terminal state."""
    match state:
        case State.COMPLETED:
            store.settle_one(complete(store.start()))
        case State.FAILED:
            store.settle_one(fail(store.start(), non_retryable=True))
        case _:
            store.cancel(job)
    assert store.state(job) is state


TERMINAL_STATES = [State.COMPLETED, State.FAILED, State.CANCELLED]


@rule("2.1")
def test_repeated_request_returns_the_original_job(store: StoreDriver) -> None:
    first = store.add_one(key="k", data=b"1")
    store.clock.advance(5)
    assert add_duplicate(store, key="k", data=b"1") == Earlier(0, first, State.WAITING, 1)
    assert store.store.counts() == {(QUEUE, State.WAITING): 1}


@rule("2.1")
@pytest.mark.parametrize("state", TERMINAL_STATES)
def test_repeated_request_returns_the_original_job_after_it_finishes(
    store: StoreDriver, state: State
) -> None:
    first = store.add_one(key="k")
    finish(store, first, state)
    assert add_duplicate(store, key="k") == Earlier(0, first, state, 1)


@rule("2.1")
def test_different_request_with_the_same_key_is_rejected(store: StoreDriver) -> None:
    store.add_one(key="k", data=b"1")
    before = store.rows()
    rejection = add(store, key="k", data=b"2")
    assert isinstance(rejection, Rejection)
    assert rejection.reason == "IDEMPOTENCY_KEY_REUSED"
    assert (rejection.metadata["queue"], rejection.metadata["name"], rejection.metadata["key"]) == (
        QUEUE,
        NAME,
        "k",
    )
    assert rejection.metadata["same_request"] == "false"
    assert store.rows() == before


@rule("2.1")
def test_keys_are_scoped_by_queue_and_name(store: StoreDriver) -> None:
    jobs = [
        new_job(key="k"),
        new_job(name="other", key="k"),
        new_job("other", key="k"),
        new_job(key="K"),
    ]
    one_by_one = [store.add(job)[0] for job in jobs]
    assert len(set(one_by_one)) == 4
    assert store.add(*jobs) == one_by_one


@rule("2.1")
def test_jobs_without_a_key_are_not_deduplicated(store: StoreDriver) -> None:
    assert len(set(store.add(new_job(), new_job()))) == 2


@rule("2.1")
@pytest.mark.parametrize("state", TERMINAL_STATES)
def test_receipt_expires_one_day_after_its_job_finishes(store: StoreDriver, state: State) -> None:
    first = store.add_one(key="k")
    store.clock.advance(30 * DAY)
    assert receipt(store).expires_at_ms == 0
    finish(store, first, state)
    assert receipt(store).expires_at_ms == store.now_ms + DAY
    store.clock.advance(DAY - 1)
    assert add_duplicate(store, key="k").ref == first
    store.clock.advance(1)
    assert receipt(store).reason == "RECEIPT_NOT_FOUND"
    assert store.add_one(key="k", data=b"another request") != first


@rule("2.1")
def test_receipt_ttl_is_configurable(store: StoreDriver) -> None:
    first = store.add_one(key="k", policy=policy(receipt_ttl_ms=1_000))
    store.settle_one(complete(store.start()))
    store.clock.advance(999)
    assert add_duplicate(store, key="k", policy=policy(receipt_ttl_ms=1_000)).ref == first
    store.clock.advance(1)
    assert store.add_one(key="k") != first


@rule("2.1")
def test_receipt_outlives_its_job(store: StoreDriver) -> None:
    options: dict[str, Any] = {"key": "k", "policy": policy(retain_completed_ms=0)}
    first = store.add_one(**options)
    store.settle_one(complete(store.start()))
    store.prune_all()
    assert not store.exists(first)
    assert add_duplicate(store, **options) == Earlier(0, first, 0, 1)


@rule("2.1")
@pytest.mark.parametrize("singleton", [False, True])
@pytest.mark.parametrize("state", TERMINAL_STATES)
def test_previous_holder_does_not_release_a_reassigned_key(
    store: StoreDriver, state: State, *, singleton: bool
) -> None:
    old = store.add_one(key="k", singleton=singleton)
    running = store.start()
    store.send(DeleteReceipt(QUEUE, NAME, "k"))
    newer = store.add_one(key="k", singleton=singleton)
    if state is State.CANCELLED:
        store.cancel(old)
    store.settle_one(
        fail(running, non_retryable=True) if state is State.FAILED else complete(running)
    )
    assert store.state(old) is state
    assert (receipt(store).ref, receipt(store).expires_at_ms) == (newer, 0)


@rule("2.1")
def test_singleton_matches_any_request(store: StoreDriver) -> None:
    first = store.add_one(key="k", singleton=True, data=b"1")
    assert add_duplicate(store, key="k", singleton=True, data=b"2").ref == first
    running = store.start()
    assert add_duplicate(store, key="k", singleton=True) == Earlier(0, first, State.ACTIVE, 1)
    assert running.data == b"1"


@rule("2.1")
def test_stored_mode_decides_how_a_key_matches(store: StoreDriver) -> None:
    single, kept = store.add_one(key="single", singleton=True), store.add_one(key="kept", data=b"1")
    assert add_duplicate(store, key="single", data=b"any").ref == single
    rejection = add(store, key="kept", data=b"any", singleton=True)
    assert isinstance(rejection, Rejection)
    assert rejection.reason == "IDEMPOTENCY_KEY_REUSED"
    assert store.state(kept) is State.WAITING


@rule("2.1")
@pytest.mark.parametrize("state", TERMINAL_STATES)
def test_singleton_frees_its_key_when_it_finishes(store: StoreDriver, state: State) -> None:
    first = store.add_one(key="k", singleton=True)
    finish(store, first, state)
    assert receipt(store).reason == "RECEIPT_NOT_FOUND"
    assert store.add_one(key="k", singleton=True) != first


@rule("2.1")
def test_singleton_that_stalls_out_or_expires_frees_its_key(store: StoreDriver) -> None:
    store.add_one(key="k", singleton=True, policy=policy(max_stalled=0))
    store.stall(store.start())
    expiring = store.add_one(key="k", singleton=True, expires_after_ms=10)
    store.clock.advance(10)
    store.reap(expired=[expiring])
    assert receipt(store).reason == "RECEIPT_NOT_FOUND"


@rule("2.1")
def test_singleton_keeps_its_key_over_retry_stall_release_and_a_lost_delivery(
    store: StoreDriver,
) -> None:
    first = store.add_one(key="k", singleton=True, policy=policy(backoff=NO_BACKOFF))
    store.settle_one(fail(store.start()))
    assert add_duplicate(store, key="k", singleton=True).ref == first
    store.stall(store.start())
    assert add_duplicate(store, key="k", singleton=True).ref == first
    store.settle_one(release(store.start(), delay_ms=5))
    assert add_duplicate(store, key="k", singleton=True).ref == first
    store.clock.advance(5)
    store.reap(parked=[first])
    store.reap(undelivered=[lease(store.start())])
    assert add_duplicate(store, key="k", singleton=True).ref == first


@rule("2.1")
def test_singleton_key_can_be_reused_in_the_transaction_that_frees_it(store: StoreDriver) -> None:
    store.add_one(key="k", singleton=True)
    running = store.start()
    _, added = store.batch(Settle([complete(running)]), AddJobs([new_job(key="k", singleton=True)]))
    assert isinstance(added.outcome, AddedJobs)
    assert added.outcome.earlier == []


@rule("2.2")
def test_receipt_can_be_looked_up(store: StoreDriver) -> None:
    job = new_job(key="k", data=b"1")
    (first,) = store.add(job)
    created_ms = store.now_ms
    store.clock.advance(9)
    store.start()
    assert receipt(store) == ReceiptRecord(
        QUEUE, NAME, "k", False, first, State.ACTIVE, job.digest, created_ms, 0
    )
    for queue, name, key in (("x", NAME, "k"), (QUEUE, "x", "k"), (QUEUE, NAME, "x")):
        assert store.query(GetReceipt(queue, name, key)).reason == "RECEIPT_NOT_FOUND"


@rule("2.2")
def test_singleton_receipt_has_no_digest(store: StoreDriver) -> None:
    first = store.add_one(key="k", singleton=True)
    assert (receipt(store).singleton, receipt(store).digest, receipt(store).ref) == (
        True,
        b"",
        first,
    )


@rule("2.2")
def test_receipts_are_listed_by_prefix_in_order_and_in_pages(store: StoreDriver) -> None:
    keys = ["order-2", "order-10", "invoice-1", "order-1", "Order-1", "order", "ordem-9"]
    store.add(
        *(new_job(key=key) for key in keys),
        new_job(name="z", key="order-0"),
        new_job("other", key="order-7"),
    )
    listed = list_receipts(store, name=NAME, key_prefix="order-", limit=2)
    assert listed == [(NAME, "order-1"), (NAME, "order-10"), (NAME, "order-2")]
    everywhere = list_receipts(store, key_prefix="order-", limit=2)
    assert everywhere == [
        (NAME, "order-1"),
        (NAME, "order-10"),
        (NAME, "order-2"),
        ("z", "order-0"),
    ]
    assert len(list_receipts(store, limit=100)) == 8
    assert list_receipts(store, queue="unknown") == []


@rule("2.2")
def test_key_prefix_is_literal(store: StoreDriver) -> None:
    store.add(*(new_job(key=key) for key in ("a%b", "a_b", "axb", "a*b")))
    for prefix in ("a%", "a_", "a*"):
        assert [key[:2] for _, key in list_receipts(store, key_prefix=prefix)] == [prefix]


@rule("2.2")
def test_expired_receipt_is_not_listed(store: StoreDriver) -> None:
    store.add_one(key="k", policy=policy(receipt_ttl_ms=10))
    store.settle_one(complete(store.start()))
    store.clock.advance(10)
    assert list_receipts(store) == []


def list_receipts(store: StoreDriver, queue: str = QUEUE, **fields: Any) -> list[tuple[str, str]]:
    """Return (name, key) for the receipts on all pages."""
    collected: list[tuple[str, str]] = []
    after = None
    while True:
        page = store.query(ListReceipts(queue, after=after, **fields))
        collected += [(record.name, record.key) for record in page.receipts]
        if page.next is None:
            return collected
        after = page.next


@rule("2.2")
def test_release_frees_a_key_held_by_the_expected_job(store: StoreDriver) -> None:
    first = store.add_one(key="k")
    assert store.send(ReleaseReceipt(QUEUE, NAME, "k", first)) == FreedReceipt(True, first)
    assert receipt(store).reason == "RECEIPT_NOT_FOUND"
    assert store.add_one(key="k") != first
    assert store.state(first) is State.WAITING


@rule("2.2")
def test_release_with_the_wrong_job_only_reports_the_holder(store: StoreDriver) -> None:
    holder, other = store.add(new_job(key="k"), new_job())
    before = store.rows()
    assert store.send(ReleaseReceipt(QUEUE, NAME, "k", other)) == FreedReceipt(False, holder)
    later = JobRef(holder.number, holder.created_ms + 1)
    assert store.send(ReleaseReceipt(QUEUE, NAME, "k", later)) == FreedReceipt(False, holder)
    assert store.rows() == before


@rule("2.2")
def test_releasing_or_deleting_a_missing_key_is_not_an_error(added, store: StoreDriver) -> None:
    for queue in (QUEUE, "unknown"):
        assert store.send(ReleaseReceipt(queue, NAME, "k", added)) == FreedReceipt(False, None)
        assert store.send(DeleteReceipt(queue, NAME, "k")) == FreedReceipt(False, None)


@rule("2.2")
def test_expired_key_has_no_holder(store: StoreDriver) -> None:
    job = store.add_one(key="k", policy=policy(receipt_ttl_ms=10))
    store.settle_one(complete(store.start()))
    store.clock.advance(10)
    assert store.send(ReleaseReceipt(QUEUE, NAME, "k", job)) == FreedReceipt(False, None)
    assert store.send(DeleteReceipt(QUEUE, NAME, "k")) == FreedReceipt(False, None)


@rule("2.2")
def test_delete_frees_a_key_regardless_of_its_holder(store: StoreDriver) -> None:
    holder = store.add_one(key="k")
    assert store.send(DeleteReceipt(QUEUE, NAME, "k")) == FreedReceipt(True, holder)
    assert store.send(DeleteReceipt(QUEUE, NAME, "k")) == FreedReceipt(False, None)
    assert store.exists(holder)


@rule("2.2")
def test_freed_singleton_key_can_be_taken_while_its_job_runs(store: StoreDriver) -> None:
    first = store.add_one(key="k", singleton=True)
    running = store.start()
    store.send(ReleaseReceipt(QUEUE, NAME, "k", first))
    second = store.add_one(key="k", singleton=True)
    store.settle_one(complete(running))
    assert receipt(store).ref == second
