"""Store failures never expose uncommitted state or cause a lost write to be acknowledged."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from anvilmq_broker.domain import errors
from anvilmq_broker.domain.commands import Query, QueryResult
from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.admin import BulkAction, BulkBatch, UpdateJob
from anvilmq_broker.domain.messages.attempts import Claim, Claimed, Settle, Settled
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.jobs import CancelJob, GetJob, JobFilter
from anvilmq_broker.domain.messages.templates import ListTemplates, TemplatePage
from anvilmq_broker.domain.messages.workers import SessionEnded, SessionSeen
from anvilmq_broker.domain.state import State
from anvilmq_broker.ipc.link import MAX_FRAME_BYTES, EngineLost
from anvilmq_broker.store.memory import MemoryStore
from tests.support import bundles
from tests.support.rng import SeededRandom
from tests.support.rules import rule
from tests.support.store_driver import expect_rejection
from tests.unit.engine.failing_store import FailingStore
from tests.unit.engine.rig import Rig, Worker


def _once(
    where: str, error: errors.StoreError, when: Callable[[Any], bool] = lambda detail: True
) -> Any:
    left = [error]

    def fail(what: str, detail: Any) -> None:
        if what == where and left and when(detail):
            raise left.pop()

    return fail


def _has_adds(batch: Any) -> bool:
    return any(isinstance(command, AddJobs) for command in batch)


@pytest.fixture
def store() -> FailingStore:
    return FailingStore()


@pytest.fixture
async def rig(store: FailingStore):
    async with Rig(store) as rig:
        yield rig


@rule("8")
@pytest.mark.parametrize("where", ["begin", "apply", "commit"])
async def test_store_error_stops_the_engine_without_a_response(
    rig: Rig, store: FailingStore, where: str
) -> None:
    store.fail = _once(where, errors.StorageIO("I/O error"))
    with pytest.raises(EngineLost):
        await rig.broker.submit(AddJobs([bundles.new_job()]))
    assert isinstance(rig.engine.failure, errors.StorageIO)
    assert store.abandoned
    with pytest.raises(EngineLost):
        await rig.broker.submit(AddJobs([bundles.new_job()]))


@rule("8")
async def test_a_failed_commit_delivers_nothing(
    worker: Worker, rig: Rig, store: FailingStore
) -> None:
    store.fail = _once("commit", errors.StorageIO("I/O error"))
    with pytest.raises(EngineLost):
        await rig.broker.submit(AddJobs([bundles.new_job()]))
    assert worker.deliveries == []
    assert worker.notices[-1] == SessionEnded(worker.session, "NOT_READY")


@pytest.mark.parametrize("where", ["apply", "commit"])
async def test_full_disk_rejects_adds_but_commits_settlements(
    rig: Rig, store: FailingStore, where: str
) -> None:
    worker = await rig.working(credit=2)
    ref = await rig.add_one()
    when = _has_adds if where == "apply" else lambda detail: True
    store.fail = _once(where, errors.StorageFull("disk full"), when)
    settling = asyncio.ensure_future(
        rig.broker.submit(Settle([bundles.complete(worker.deliveries[0])]))
    )
    adding = asyncio.ensure_future(rig.broker.submit(AddJobs([bundles.new_job()])))
    outcome = expect_rejection(await adding)
    assert outcome.reason == "STORAGE_FULL"
    assert outcome.retry_after_ms > 0
    assert await settling == Settled(bytes([State.COMPLETED]))
    assert await rig.state(ref) is State.COMPLETED
    assert store.counts().get((bundles.QUEUE, State.WAITING), 0) == 0


async def test_slot_of_a_rejected_add_is_reused(one_slot, rig: Rig, store: FailingStore) -> None:
    store.fail = _once("apply", errors.StorageFull("disk full"))
    expect_rejection(await rig.broker.submit(AddJobs([bundles.new_job()])))
    assert one_slot.deliveries == []
    await rig.add_one()
    assert len(one_slot.deliveries) == 1


@pytest.mark.parametrize("where", ["claim", "commit"])
async def test_job_is_claimed_again_after_a_rollback(
    rig: Rig, store: FailingStore, where: str
) -> None:
    await rig.add_one()
    store.fail = _once(where, errors.StorageFull("disk full"))
    worker = await rig.working(credit=2)
    assert len(worker.deliveries) == 1
    assert worker.deliveries[0].starts == 1


async def test_unused_reserved_slot_is_released(one_slot, rig: Rig, store: FailingStore) -> None:
    store.greedy = True
    await rig.broker.submit(CancelJob(JobRef(1, 1)))
    store.greedy = False
    await rig.add_one()
    assert len(one_slot.deliveries) == 1


async def test_waiting_claim_survives_a_rollback(rig: Rig, store: FailingStore) -> None:
    store.fail = _once("commit", errors.StorageFull("disk full"))
    claim = asyncio.ensure_future(
        rig.broker.submit(Claim(bundles.identity(), [bundles.QUEUE], 1, 10_000))
    )
    await rig.engine.settle()
    await rig.add_one()
    claimed = await claim
    assert isinstance(claimed, Claimed)
    assert len(claimed.deliveries) == 1


async def test_low_disk_space_rejects_new_payloads_but_allows_other_edits_and_draining(
    rig: Rig, store: FailingStore
) -> None:
    job = await rig.add_one()
    store.accepting = False
    assert expect_rejection(await rig.broker.submit(UpdateJob(job, b"1"))).reason == "STORAGE_FULL"
    assert (await rig.broker.submit(UpdateJob(job, priority=1))).job.priority == 1
    drain = BulkBatch(BulkAction.DRAIN, JobFilter(bundles.QUEUE))
    assert (await rig.broker.submit(drain)).changed == 1


async def test_low_disk_space_rejects_adds_without_a_query(rig: Rig, store: FailingStore) -> None:
    store.accepting = False
    outcome = expect_rejection(await rig.broker.submit(AddJobs([bundles.new_job()])))
    assert outcome.reason == "STORAGE_FULL"
    assert store.began == 0
    response = await rig.broker.submit(CancelJob(JobRef(1, 1)))
    assert expect_rejection(response).reason == "JOB_NOT_FOUND"


async def test_an_idle_engine_executes_no_statement(rig: Rig, store: FailingStore) -> None:
    for number in range(5):
        await rig.working(10, f"w{number}")
    await rig.add_one(delay_ms=3_600_000)
    began = store.began
    await rig.engine.advance(9_000)
    for number in range(5):
        rig.broker.attach(SessionSeen(number + 1))
    await rig.engine.settle()
    assert store.began == began


async def test_maintenance_runs_after_each_batch_and_after_one_idle_second(
    rig: Rig, store: FailingStore
) -> None:
    await rig.add_one()
    assert store.kept_house == [False]
    await rig.engine.advance(9_000)
    assert store.kept_house == [False, True]


@rule("1.12")
async def test_idle_queue_is_pruned() -> None:
    async with Rig() as rig:
        worker = await rig.working()
        ref = await rig.add_one()
        await rig.settle(bundles.complete(worker.deliveries[0]))
        await rig.engine.advance(24 * 3_600_000 + 60_000)
        response = await rig.broker.query(GetJob(ref))
        assert expect_rejection(response).reason == "JOB_NOT_FOUND"


class OversizedResponseStore(MemoryStore):
    """An in-memory store that returns a template list too large for one frame."""

    def query(self, query: Query, now_ms: int) -> QueryResult:
        if isinstance(query, ListTemplates):
            return TemplatePage([], "x" * (MAX_FRAME_BYTES + 1))
        return super().query(query, now_ms)


@rule("7")
async def test_oversized_response_is_rejected_without_stopping_the_engine() -> None:
    async with Rig(OversizedResponseStore(rng=SeededRandom())) as rig:
        assert expect_rejection(await rig.broker.query(ListTemplates())).reason == "BATCH_TOO_LARGE"
        await rig.add(bundles.new_job())
