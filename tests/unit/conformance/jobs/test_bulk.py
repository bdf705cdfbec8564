"""Batch adds, producer sequence numbers and queue limits."""

import pytest

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.adding import AddedJobs, AddJobs
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.queues import limits
from anvilmq_broker.domain.queues.deduplication import Deduplication
from anvilmq_broker.domain.state import State
from tests.support.bundles import complete, configure, new_job, slots
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver, refs

TEN_MINUTES = 600_000


def conflicting_batch(store: StoreDriver) -> AddJobs:
    """Return a batch of four jobs in which the third reuses another request's key."""
    store.add_one(key="taken")
    return AddJobs(
        [
            new_job(name="a"),
            new_job(name="b"),
            new_job(key="taken", data=b"other"),
            new_job(name="d"),
        ]
    )


@rule("1.10")
def test_job_numbers_follow_item_order(store: StoreDriver) -> None:
    added = store.add(*(new_job(name=f"n{n}", priority=9 - n) for n in range(10)))
    assert [store.job(job).name for job in added] == [f"n{n}" for n in range(10)]


@rule("1.10")
def test_one_call_adds_a_thousand_jobs(store: StoreDriver) -> None:
    added = store.add(*(new_job(data=b"%d" % n) for n in range(1_000)))
    assert len(set(added)) == 1_000
    assert store.store.counts() == {("mail", State.WAITING): 1_000}
    assert [delivery.data for delivery in store.claim(1_000)] == [b"%d" % n for n in range(1_000)]


@rule("1.10")
def test_invalid_item_rejects_the_batch_with_its_index(store: StoreDriver) -> None:
    batch = conflicting_batch(store)
    before = store.rows()
    rejection = store.send(batch, idle=slots(9))
    assert isinstance(rejection, Rejection)
    assert (rejection.reason, rejection.index) == ("IDEMPOTENCY_KEY_REUSED", 2)
    assert store.rows() == before
    assert store.effects == []


@rule("1.10")
def test_rejected_batch_consumes_no_job_numbers(store: StoreDriver) -> None:
    batch = conflicting_batch(store)
    store.send(batch)
    assert store.add_one().number == 2


@rule("1.10")
def test_non_atomic_batch_reports_each_item(store: StoreDriver) -> None:
    batch = conflicting_batch(store)
    result = store.send(AddJobs([*batch.jobs, new_job(key="taken")], atomic=False))
    assert [(rejection.reason, rejection.index) for rejection in result.rejected] == [
        ("IDEMPOTENCY_KEY_REUSED", 2)
    ]
    assert [(earlier.index, earlier.ref.number) for earlier in result.earlier] == [(4, 1)]
    assert result.states == bytes([State.WAITING] * 3)
    created = [store.job(JobRef(result.first_number + n, result.created_ms)).name for n in range(3)]
    assert created == ["a", "b", "d"]


@rule("1.10")
def test_rejected_command_does_not_affect_others_in_its_transaction(store: StoreDriver) -> None:
    batch = conflicting_batch(store)
    before, rejection, after = store.batch(
        AddJobs([new_job(name="x")]), batch, AddJobs([new_job(name="y")])
    )
    assert isinstance(before.outcome, AddedJobs)
    assert isinstance(rejection.outcome, Rejection)
    assert isinstance(after.outcome, AddedJobs)
    assert [delivery.name for delivery in store.claim(9)] == ["send", "x", "y"]


@rule("1.10")
def test_duplicate_items_create_one_job(store: StoreDriver) -> None:
    result = store.send(AddJobs([new_job(key="k"), new_job(name="other"), new_job(key="k")]))
    (earlier,) = result.earlier
    assert (earlier.index, earlier.ref.number, earlier.matched_by) == (2, result.first_number, 1)
    assert store.store.counts() == {("mail", State.WAITING): 2}


@rule("1.10")
def test_conflicting_items_reject_the_batch(store: StoreDriver) -> None:
    rejection = store.send(AddJobs([new_job(key="k"), new_job(key="k", data=b"x")]))
    assert (rejection.reason, rejection.index) == ("IDEMPOTENCY_KEY_REUSED", 1)
    assert store.store.counts() == {}


@rule("1.10")
def test_duplicate_commands_in_a_transaction_create_one_job(store: StoreDriver) -> None:
    command = AddJobs([new_job(key="k")])
    first, second = (applied.outcome for applied in store.batch(command, command))
    assert isinstance(first, AddedJobs)
    assert isinstance(second, AddedJobs)
    assert refs(second, 1) == refs(first, 1)
    assert store.store.counts() == {("mail", State.WAITING): 1}


def frame(seq: int, *names: str, producer_id: str = "p1") -> AddJobs:
    """Build a batch with a producer sequence number."""
    return AddJobs([new_job(name=name) for name in names], True, producer_id, seq)


@rule("1.10")
def test_repeated_seq_returns_the_stored_result_and_writes_nothing(store: StoreDriver) -> None:
    first = store.send(frame(1, "a", "b"))
    before = store.rows()
    store.clock.advance(1_000)
    again = store.send(frame(1, "a", "b"))
    assert (again.first_number, again.created_ms) == (first.first_number, first.created_ms)
    assert store.rows() == before
    assert store.effects == []


@rule("1.10")
def test_replayed_result_includes_duplicates_and_rejections(store: StoreDriver) -> None:
    batch = conflicting_batch(store)
    sent = AddJobs([*batch.jobs, new_job(key="taken")], False, "p1", 4)
    first, again = store.send(sent), store.send(sent)
    assert (again.earlier, again.rejected) == (first.earlier, first.rejected)
    assert len(again.rejected) == 1


@rule("1.10")
def test_repeated_seq_ignores_the_batch_content(store: StoreDriver) -> None:
    first = store.send(frame(1, "a"))
    again = store.send(frame(1, "quite", "another"))
    assert again.first_number == first.first_number
    assert store.store.counts() == {("mail", State.WAITING): 1}


@rule("1.10")
def test_repeated_seq_is_detected_within_a_transaction(store: StoreDriver) -> None:
    first, again = (applied.outcome for applied in store.batch(frame(1, "a"), frame(1, "a")))
    assert isinstance(first, AddedJobs)
    assert isinstance(again, AddedJobs)
    assert again.first_number == first.first_number
    assert store.store.counts() == {("mail", State.WAITING): 1}


@rule("1.10")
def test_older_seq_is_stale(store: StoreDriver) -> None:
    store.send(frame(1, "a"))
    store.send(frame(5, "b"))
    before = store.rows()
    rejection = store.send(frame(4, "c"))
    assert isinstance(rejection, Rejection)
    assert rejection.reason == "SEQUENCE_STALE"
    assert store.rows() == before


@rule("1.10")
def test_rejected_batch_does_not_consume_its_seq(store: StoreDriver) -> None:
    batch = conflicting_batch(store)
    store.send(AddJobs(batch.jobs, True, "p1", 1))
    assert isinstance(store.send(frame(1, "a")), AddedJobs)
    assert store.store.counts() == {("mail", State.WAITING): 2}


@rule("1.10")
def test_sequence_numbers_are_per_producer(store: StoreDriver) -> None:
    store.send(frame(5, "a"))
    assert isinstance(store.send(frame(1, "b", producer_id="p2")), AddedJobs)
    assert store.store.counts() == {("mail", State.WAITING): 2}


@rule("1.10")
def test_replay_works_after_completion_and_restart(store: StoreDriver) -> None:
    first = store.send(frame(3, "a"))
    store.settle_one(complete(store.start()))
    store.reopen()
    assert store.send(frame(3, "a")).first_number == first.first_number
    assert store.store.counts() == {("mail", State.COMPLETED): 1}


@rule("1.10")
def test_producer_is_forgotten_ten_minutes_after_its_last_use(store: StoreDriver) -> None:
    store.send(frame(1, "a"))
    store.clock.advance(TEN_MINUTES - 1)
    store.send(frame(1, "a", producer_id="p2"))
    store.prune_all()
    assert store.send(frame(1, "a")).first_number == 1
    store.clock.advance(2)
    store.prune_all()
    assert store.send(frame(1, "a")).first_number == 3
    assert store.send(frame(1, "a", producer_id="p2")).first_number == 2


@rule("7")
@pytest.mark.parametrize("bounds", [limits.Limits(max_queue_jobs=3)])
def test_full_queue_rejects_with_a_retry_delay(store: StoreDriver, bounds: limits.Limits) -> None:
    store.add(new_job(), new_job(delay_ms=5_000))
    store.start()
    store.add_one()
    before = store.rows()
    rejection = store.send(AddJobs([new_job()]))
    assert (rejection.reason, rejection.metadata) == ("QUEUE_FULL", {"queue": "mail", "limit": "3"})
    assert rejection.retry_after_ms > 0
    assert store.rows() == before
    assert isinstance(store.send(AddJobs([new_job("another")])), AddedJobs)


@rule("7")
@pytest.mark.parametrize("bounds", [limits.Limits(max_queue_jobs=3)])
def test_queue_limit_counts_earlier_items_in_the_batch(
    store: StoreDriver, bounds: limits.Limits
) -> None:
    rejection = store.send(AddJobs([new_job() for _ in range(4)]))
    assert (rejection.reason, rejection.index) == ("QUEUE_FULL", 3)
    result = store.send(AddJobs([new_job() for _ in range(5)], atomic=False))
    assert [rejection.index for rejection in result.rejected] == [3, 4]
    assert store.store.counts() == {("mail", State.WAITING): 3}


@rule("7")
@pytest.mark.parametrize("bounds", [limits.Limits(max_queue_jobs=1)])
def test_finished_jobs_and_duplicates_do_not_count_toward_the_limit(
    store: StoreDriver, bounds: limits.Limits
) -> None:
    store.add_one(key="k")
    # A duplicate creates no job, so the limit does not apply.
    assert len(store.send(AddJobs([new_job(key="k")])).earlier) == 1
    store.settle_one(complete(store.start()))
    assert isinstance(store.send(AddJobs([new_job()])), AddedJobs)


@rule("1.10")
def test_separate_outcomes_reject_only_the_jobs_that_do_not_fit(store: StoreDriver) -> None:
    store.send(configure(max_jobs=1))
    jobs = [new_job(name="a", deduplication=Deduplication("a")), new_job(name="b")]
    added = store.send(AddJobs(jobs, atomic=False))
    assert [(error.index, error.reason) for error in added.rejected] == [(1, "QUEUE_FULL")]
    assert [job.name for job in store.claim(9)] == ["a"]
