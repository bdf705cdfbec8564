"""Committed writes survive restarts. Rejected and rolled-back writes leave no trace."""

from collections.abc import Callable

import pytest

from anvilmq_broker.domain.commands import Command
from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.attempts import (
    Claim,
    Delivery,
    LogLine,
    Report,
    Settle,
    Settlement,
)
from anvilmq_broker.domain.messages.common import JobRef, LeaseRef
from anvilmq_broker.domain.messages.jobs import CancelJob, GetJob, ListJobLogs
from anvilmq_broker.domain.messages.maintenance import Prune, Pruned, Reap
from anvilmq_broker.domain.messages.receipts import DeleteReceipt, ReleaseReceipt
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import protocol
from tests.support.bundles import (
    NAME,
    QUEUE,
    complete,
    fail,
    identity,
    lease,
    new_job,
    policy,
    release,
    slots,
)
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver


def populate(store: StoreDriver) -> Delivery:
    """Fill the store with jobs in various states, and return the one running attempt."""
    store.add(
        new_job(key="k"), new_job(), new_job(), new_job(delay_ms=5_000, expires_after_ms=9_000)
    )
    first, second, third = store.claim(3)
    store.send(Report(lease(first), "1", [LogLine(1, "info", "line")]))
    store.settle(complete(first, b"1"), fail(second))
    store.send(AddJobs([new_job()], True, "p1", 1))
    return third


@rule("8")
def test_all_data_survives_a_restart(store: StoreDriver) -> None:
    populate(store)
    before, counts = store.store.export(), store.store.counts()
    store.clock.advance(86_400_000)
    opening = store.reopen()
    assert store.store.export() == before
    assert (store.store.counts(), opening.counts) == (counts, counts)
    assert opening.now_ms == store.now_ms - 86_400_000


@rule("8")
def test_restart_reports_when_each_queue_is_ready(store: StoreDriver) -> None:
    store.add(
        new_job("now"),
        new_job("later", delay_ms=700),
        new_job("later", delay_ms=300),
        new_job("never"),
    )
    store.settle_one(complete(store.start("never")))
    queues = store.reopen().queues
    assert queues["now"] is not None
    assert queues["now"] <= store.now_ms
    assert queues["later"] == store.now_ms + 300
    assert queues.get("never") is None


@rule("8")
def test_job_numbers_are_not_reused_after_a_restart(store: StoreDriver) -> None:
    first = store.add_one(policy=policy(retain_completed_ms=0))
    store.settle_one(complete(store.start()))
    store.prune_all()
    store.reopen()
    assert store.add_one().number > first.number


@rule("8")
def test_number_of_a_job_added_and_pruned_in_one_transaction_is_not_reused(
    store: StoreDriver,
) -> None:
    gone = JobRef(1, store.now_ms)
    add = AddJobs([new_job(policy=policy(retain_failed_ms=0))])
    assert store.batch(add, CancelJob(gone), Prune())[2].outcome == Pruned(1, 1, False)
    assert store.store.counts() == {}
    store.reopen()
    assert store.add_one().number == 2
    assert not store.exists(gone)


@rule("8")
def test_queue_order_survives_a_restart(store: StoreDriver) -> None:
    store.add(
        new_job(name="tail"), new_job(name="front", lifo=True), new_job(name="due", delay_ms=10)
    )
    store.reopen()
    store.add_one(name="newest front", lifo=True)
    store.clock.advance(10)
    assert [delivery.name for delivery in store.claim(9)] == [
        "newest front",
        "front",
        "tail",
        "due",
    ]


@rule("8")
def test_batch_that_is_rolled_back_leaves_no_trace(store: StoreDriver) -> None:
    running = populate(store)
    before, counts, opened_now = store.store.export(), store.store.counts(), store.now_ms
    store.clock.advance(1_000)
    batch = store.store.begin(store.now_ms)
    batch.apply(
        [
            AddJobs([new_job(lifo=True, key="new"), new_job("new queue")], True, "p1", 2),
            Settle([release(running, delay_ms=5)]),
            DeleteReceipt(QUEUE, NAME, "k"),
            CancelJob(JobRef(4, opened_now)),
        ],
        lambda _: None,
    )
    batch.claim(QUEUE, slots(9))
    batch.rollback()
    assert store.store.export() == before
    assert store.store.counts() == counts
    assert store.add_one().number == 6
    assert store.settle_one(complete(running)) is State.COMPLETED


@rule("8")
def test_batch_open_at_a_crash_leaves_no_trace(store: StoreDriver) -> None:
    running = populate(store)
    before = store.store.export()
    batch = store.store.begin(store.now_ms + 1)
    batch.apply([Settle([complete(running)]), AddJobs([new_job()])], lambda _: None)
    del batch
    store.reopen()
    assert store.store.export() == before
    assert store.settle_one(complete(running)) is State.COMPLETED


@rule("8")
def test_store_can_be_stopped_twice(store: StoreDriver) -> None:
    store.store.stop()
    store.store.stop()


NO_OP_COMMANDS: list[Callable[[Delivery], Command]] = [
    lambda _: AddJobs([new_job("brand new"), new_job(key="k", data=b"other")]),
    lambda _: AddJobs([new_job("brand new")], True, "p1", 0),
    lambda delivery: Settle(
        [complete(Delivery(delivery.number, delivery.created_ms, "stolen", *[None] * 8))]
    ),
    lambda _: Settle([Settlement(99, 1, "t", 2)]),
    lambda delivery: Report(LeaseRef(delivery.number, delivery.created_ms, "stolen"), "2"),
    lambda _: CancelJob(JobRef(99, 1)),
    lambda _: ReleaseReceipt(QUEUE, NAME, "k", JobRef(99, 1)),
    lambda _: DeleteReceipt(QUEUE, NAME, "unknown"),
    lambda _: Claim(identity(), ["unknown"], 5),
    lambda delivery: Reap([LeaseRef(delivery.number, delivery.created_ms, "stolen")]),
    lambda _: Reap(expired=[JobRef(4, 1)], parked=[JobRef(4, 1)]),
    lambda _: Prune(500),
]


@rule("7")
@pytest.mark.parametrize("index", range(len(NO_OP_COMMANDS)))
def test_rejected_and_no_op_commands_write_nothing(store: StoreDriver, index: int) -> None:
    running = populate(store)
    before, counts = store.rows(), store.store.counts()
    store.send(NO_OP_COMMANDS[index](running))
    assert store.effects == []
    assert store.rows() == before
    assert store.store.counts() == counts


@rule("7")
def test_queries_for_a_missing_job_return_not_found(store: StoreDriver) -> None:
    absent = JobRef(1, store.now_ms)
    for query in (GetJob(absent), GetJob(absent, full=False), ListJobLogs(absent)):
        assert store.query(query).reason == "JOB_NOT_FOUND"


@rule("1.1")
def test_add_and_immediate_start_are_both_logged(store: StoreDriver) -> None:
    added = store.add_one(idle=slots(1))
    events = [row for row in store.rows()["events"] if row[2] == added.number]
    assert [(row[5], row[8], row[9]) for row in events] == [
        (1, State.WAITING, 0),
        (3, State.ACTIVE, State.WAITING),
    ]


@rule("1.1")
def test_started_job_reports_its_slot(added, store: StoreDriver) -> None:
    slot = protocol.Slot("w1", "c1", 77)
    batch = store.store.begin(store.now_ms)
    (started,) = batch.claim(QUEUE, [slot])
    batch.commit()
    assert started.slot == slot
