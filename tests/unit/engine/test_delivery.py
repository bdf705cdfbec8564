"""Job delivery: direct starts, credit and round-robin fairness."""

import asyncio
from collections import Counter
from collections.abc import Sequence

import pytest

from anvilmq_broker.domain.messages.adding import AddedJobs, AddJobs
from anvilmq_broker.domain.messages.attempts import Report
from anvilmq_broker.domain.messages.common import Done, LeaseRef
from anvilmq_broker.domain.messages.workers import Deliveries
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import protocol
from anvilmq_broker.store.batch import SqlBatch
from tests.support import bundles
from tests.support.rules import rule
from tests.unit.engine.rig import Rig, Worker


@rule("1.4")
async def test_job_added_for_an_idle_worker_is_already_active_in_the_response(
    rig: Rig, worker: Worker
) -> None:
    added = await rig.broker.submit(AddJobs([bundles.new_job(data=b"x")]))
    assert isinstance(added, AddedJobs)
    assert added.states == bytes([State.ACTIVE])
    await rig.engine.settle()
    (delivery,) = worker.deliveries
    assert (delivery.number, delivery.data, delivery.pool) == (added.first_number, b"x", 1)


async def test_rejected_add_releases_its_reserved_credit(one_slot, rig: Rig) -> None:
    key = {"key": "k"}
    await rig.add_one(**key)
    await rig.settle(bundles.complete(one_slot.deliveries[0]))
    one_slot.credit(1)
    # The first job is valid and may reserve the slot. The second causes the whole request to be
    # rejected.
    bad = [bundles.new_job(), bundles.new_job(data=b"other", **key)]
    rejection = await rig.broker.submit(AddJobs(bad))
    assert getattr(rejection, "reason", "") == "IDEMPOTENCY_KEY_REUSED"
    await rig.add_one()
    assert len(one_slot.deliveries) == 2


async def test_large_jobs_from_many_queues_start_in_bounded_batches(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    started: Counter[int] = Counter()
    claim = SqlBatch.claim

    def counting(
        batch: SqlBatch, queue: str, slots: Sequence[protocol.Slot]
    ) -> list[protocol.Started]:
        result = claim(batch, queue, slots)
        started[batch.now_ms] += sum(len(item.delivery.data) for item in result)
        rig.clock.advance(1)
        return result

    monkeypatch.setattr(SqlBatch, "claim", counting)
    queues = [f"q{number}" for number in range(40)]
    async with Rig() as rig:
        for queue in queues:
            await rig.add(bundles.new_job(queue, data=bytes(1 << 20)))
        worker = await rig.working(40, bundles.WORKER, *queues)
        assert len(worker.deliveries) == 40
    assert max(started.values()) == 8 << 20


async def test_idle_workers_are_served_round_robin(rig: Rig) -> None:
    workers = [await rig.working(10, f"w{number}") for number in range(3)]
    await rig.add(*(bundles.new_job() for _ in range(9)))
    assert [len(worker.deliveries) for worker in workers] == [3, 3, 3]
    for _ in range(3):
        await rig.add_one()
    assert [len(worker.deliveries) for worker in workers] == [4, 4, 4]


async def test_backlog_is_distributed_round_robin(rig: Rig) -> None:
    await rig.add(*(bundles.new_job() for _ in range(20)))
    workers = [rig.worker(f"w{number}").open().credit(5) for number in range(2)]
    await rig.engine.settle()
    assert [len(worker.deliveries) for worker in workers] == [5, 5]


async def test_queues_of_a_pool_are_served_round_robin(rig: Rig) -> None:
    await rig.add(
        *(bundles.new_job("a") for _ in range(10)), *(bundles.new_job("b") for _ in range(10))
    )
    worker = await rig.working(10, "w", "a", "b")
    assert sorted(item.queue for item in worker.deliveries) == ["a"] * 5 + ["b"] * 5


@pytest.mark.parametrize("slots", [1, 3])
async def test_queues_are_served_round_robin_when_credit_arrives_one_job_at_a_time(
    rig: Rig, slots: int
) -> None:
    for _ in range(20):
        await rig.add(bundles.new_job("a"), bundles.new_job("b"))
    worker = await rig.working(slots, bundles.WORKER, "a", "b")
    for done in range(20):
        await rig.settle(bundles.complete(worker.deliveries[done]))
        worker.credit(1)
        await rig.engine.settle()
    served = [item.queue for item in worker.deliveries]
    assert abs(served.count("a") - served.count("b")) <= 1, "".join(served)


async def test_empty_queue_does_not_consume_pool_credit(rig: Rig) -> None:
    await rig.add(bundles.new_job("a"), *(bundles.new_job("b") for _ in range(9)))
    worker = await rig.working(10, "w", "a", "b")
    assert len(worker.deliveries) == 10


async def test_large_backlog_is_fully_delivered_given_enough_credit(rig: Rig) -> None:
    for _ in range(3):
        await rig.add(*(bundles.new_job() for _ in range(500)))
    workers = [rig.worker(f"w{number}").open().credit(1000) for number in range(2)]
    await rig.engine.settle()
    numbers = [item.number for worker in workers for item in worker.deliveries]
    assert sorted(numbers) == list(range(1, 1501))


async def test_large_deliveries_are_split_across_frames(rig: Rig) -> None:
    for _ in range(12):
        await rig.add(bundles.new_job(data=bytes(1_500_000)))
    worker = await rig.working(credit=20)
    frames = [len(notice.deliveries) for notice in worker.of(Deliveries)]
    assert sum(frames) == 12
    assert max(frames) == 2


@rule("1.8")
async def test_progress_report_is_kept_when_the_settlement_arrives_in_the_same_batch(
    rig: Rig, worker: Worker
) -> None:
    ref = await rig.add_one()
    (delivery,) = worker.deliveries
    lease = LeaseRef(delivery.number, delivery.created_ms, delivery.token)
    report = asyncio.create_task(rig.broker.submit(Report(lease, "99")))
    settled = asyncio.create_task(rig.settle(bundles.complete(delivery)))
    await settled
    assert await report == Done()
    assert (await rig.job(ref)).progress_json == "99"
