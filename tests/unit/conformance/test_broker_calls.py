"""Adds, replays, receipts, queries, retention and restarts, tested through the engine."""

import asyncio

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.adding import AddedJobs, AddJobs
from anvilmq_broker.domain.messages.attempts import Claim, LogLine, Report, WorkerIdentity
from anvilmq_broker.domain.messages.common import Done, JobRef, LeaseRef
from anvilmq_broker.domain.messages.jobs import (
    GetJob,
    JobFilter,
    JobFound,
    JobPage,
    ListJobLogs,
    ListJobs,
    LogPage,
    WaitJob,
)
from anvilmq_broker.domain.messages.receipts import (
    FreedReceipt,
    GetReceipt,
    ListReceipts,
    ReceiptFound,
    ReceiptPage,
    ReleaseReceipt,
)
from anvilmq_broker.domain.state import State, WaitReason
from tests.support.bundles import NAME, QUEUE, complete, new_job, policy
from tests.support.rules import rule
from tests.unit.conformance.lab import Lab, LabRig
from tests.unit.engine.rig import Worker

SECOND = 1_000
DAY = 86_400_000


async def count(rig: LabRig, **criteria: object) -> int:
    """Count the jobs that match a filter."""
    page = await rig.broker.query(ListJobs(JobFilter(**criteria)))
    assert isinstance(page, JobPage)
    return page.total


@rule("1.10")
async def test_batch_is_atomic_unless_disabled(rig: LabRig) -> None:
    await rig.add_one(key="taken")
    bad = [new_job(), new_job(key="taken", data=b"other"), new_job()]
    refused = await rig.broker.submit(AddJobs(bad))
    assert isinstance(refused, Rejection)
    assert (refused.reason, refused.index) == ("IDEMPOTENCY_KEY_REUSED", 1)
    assert await count(rig) == 1
    result = await rig.broker.submit(AddJobs(bad, atomic=False))
    assert isinstance(result, AddedJobs)
    assert [rejection.index for rejection in result.rejected] == [1]
    assert await count(rig) == 3


@rule("1.10")
async def test_rejected_call_does_not_affect_concurrent_calls(rig: LabRig) -> None:
    await rig.add_one(key="taken")
    calls = [new_job(name="a"), new_job(key="taken", data=b"other"), new_job(name="b")]
    results = await asyncio.gather(*(rig.broker.submit(AddJobs([job])) for job in calls))
    assert [isinstance(result, Rejection) for result in results] == [False, True, False]
    assert await count(rig) == 3


@rule("1.10")
async def test_batch_resent_after_a_restart_adds_nothing(lab: Lab) -> None:
    frame = AddJobs([new_job(), new_job()], True, "p1", 7)
    async with lab.open() as rig:
        first = await rig.broker.submit(frame)
    async with lab.open() as rig:
        again = await rig.broker.submit(frame)
        assert isinstance(first, AddedJobs)
        assert isinstance(again, AddedJobs)
        assert (again.first_number, again.created_ms) == (first.first_number, first.created_ms)
        assert await count(rig) == 2
        older = await rig.broker.submit(AddJobs([new_job()], True, "p1", 6))
        assert isinstance(older, Rejection)
        assert older.reason == "SEQUENCE_STALE"


@rule("1.10")
async def test_batch_resent_through_another_gateway_adds_nothing(lab: Lab) -> None:
    frame = AddJobs([new_job()], True, "p1", 1)
    async with lab.open() as rig:
        other = await rig.engine.connect()
        first, again = await rig.broker.submit(frame), await other.submit(frame)
        assert isinstance(first, AddedJobs)
        assert isinstance(again, AddedJobs)
        assert again.first_number == first.first_number
        assert await count(rig) == 1
        await other.close()


@rule("2.1")
async def test_idempotency_key_survives_restart_and_completion(lab: Lab) -> None:
    async with lab.open() as rig:
        ref = await rig.add_one(key="k")
        worker = await rig.working()
    async with lab.open() as rig:
        assert await rig.add_one(key="k") == ref
        await rig.settle(complete(worker.deliveries[0]))
        assert await rig.add_one(key="k") == ref
        lab.clock.set_wall(lab.clock.wall_ms() + DAY)
        assert await rig.add_one(key="k") != ref


@rule("2.1")
async def test_concurrent_adds_with_one_key_create_one_job(rig: LabRig) -> None:
    job = new_job(key="k", singleton=True)
    results = await asyncio.gather(*(rig.broker.submit(AddJobs([job])) for _ in range(10)))
    created = [result for result in results if isinstance(result, AddedJobs) and not result.earlier]
    assert len(created) == 1
    assert await count(rig) == 1


@rule("2.2")
async def test_receipts_are_found_listed_and_freed(rig: LabRig) -> None:
    one, _ = await rig.add(new_job(key="a-1"), new_job(key="a-2"))
    result = await rig.broker.query(GetReceipt(QUEUE, NAME, "a-1"))
    assert isinstance(result, ReceiptFound)
    assert result.receipt.ref == one
    page = await rig.broker.query(ListReceipts(QUEUE, key_prefix="a-"))
    assert isinstance(page, ReceiptPage)
    assert [receipt.key for receipt in page.receipts] == ["a-1", "a-2"]
    freed = await rig.broker.submit(ReleaseReceipt(QUEUE, NAME, "a-1", one))
    assert freed == FreedReceipt(True, one)
    assert await rig.add_one(key="a-1") != one


@rule("1.1")
async def test_wait_reason_is_no_worker_until_one_connects(rig: LabRig) -> None:
    ref = await rig.add_one()
    assert (await _wait_reason(rig, ref)) is WaitReason.NO_WORKER
    # A connected worker counts even if it has no credit.
    await rig.working(credit=0)
    assert (await _wait_reason(rig, ref)) is WaitReason.NEXT


@rule("1.1")
async def test_active_job_reports_its_lease_expiry(lab: Lab, rig: LabRig) -> None:
    await rig.working()
    ref = await rig.add_one(policy=policy(lease_ms=7_000))
    assert (await rig.job(ref)).lease_expires_at_ms == lab.clock.wall_ms() + 7_000


@rule("1.8")
async def test_wait_job_returns_when_the_job_finishes(rig: LabRig, worker: Worker) -> None:
    ref = await rig.add_one()
    waiting = asyncio.ensure_future(rig.broker.query(WaitJob(ref, 60 * SECOND)))
    await rig.engine.advance(5 * SECOND)
    assert not waiting.done()
    await rig.settle(complete(worker.deliveries[0], b"42"))
    result = await waiting
    assert isinstance(result, JobFound)
    assert (result.job.state, result.job.result) == (State.COMPLETED, b"42")


@rule("1.8")
async def test_progress_and_logs_of_a_running_attempt_are_kept(rig: LabRig, worker: Worker) -> None:
    ref = await rig.add_one()
    (running,) = worker.deliveries
    lease = LeaseRef(running.number, running.created_ms, running.token)
    report = Report(lease, '{"done":1}', [LogLine(5, "info", "hello")])
    assert await rig.broker.submit(report) == Done()
    assert (await rig.job(ref)).progress_json == '{"done":1}'
    page = await rig.broker.query(ListJobLogs(ref))
    assert page == LogPage([LogLine(5, "info", "hello", 1)], None)


@rule("1.12")
async def test_retention_prunes_an_idle_queue(worker: Worker, lab: Lab, rig: LabRig) -> None:
    usual, own, kept = await rig.add(
        new_job(),
        new_job(policy=policy(retain_completed_ms=0)),
        new_job(policy=policy(retain_completed_ms=9 * DAY)),
    )
    await rig.settle(*(complete(delivery) for delivery in worker.deliveries))
    await rig.engine.advance(2 * 60 * SECOND)
    assert await _exist(rig, usual, own, kept) == [True, False, True]
    lab.clock.set_wall(lab.clock.wall_ms() + DAY)
    await rig.engine.advance(2 * 60 * SECOND)
    assert await _exist(rig, usual, kept) == [False, True]


@rule("8")
async def test_acknowledged_writes_survive_a_restart(lab: Lab) -> None:
    async with lab.open() as rig:
        worker = await rig.working(credit=2)
        refs = await rig.add(*(new_job(name=f"n{n}", delay_ms=SECOND * (n == 3)) for n in range(5)))
        await rig.settle(complete(worker.deliveries[0], b"1"))
        before = rig.store.export()
        counts = rig.store.counts()
    async with lab.open() as rig:
        assert rig.store.export() == before
        assert rig.store.counts() == counts
        states = [await rig.state(ref) for ref in refs]
        assert states == [
            State.COMPLETED,
            State.ACTIVE,
            State.WAITING,
            State.DELAYED,
            State.WAITING,
        ]
        again = await rig.working(credit=5, worker_id="w2")
        await rig.engine.advance(SECOND + 5)
        assert [delivery.name for delivery in again.deliveries] == ["n2", "n4", "n3"]


async def _wait_reason(rig: LabRig, ref: JobRef) -> WaitReason:
    wait = (await rig.job(ref)).wait
    assert wait is not None
    return WaitReason(wait.reason)


async def _exist(rig: LabRig, *refs: JobRef) -> list[bool]:
    return [isinstance(await rig.broker.query(GetJob(ref)), JobFound) for ref in refs]


@rule("1.25")
async def test_busy_polling_worker_counts_after_a_restart_before_it_calls_again(lab: Lab) -> None:
    async with lab.open() as rig:
        await rig.add_one(policy=policy(lease_ms=600 * SECOND))
        await rig.send(Claim(WorkerIdentity("w"), [QUEUE], 1, 0, "c"))
        waiting = await rig.add_one()
    async with lab.open() as rig:
        await rig.engine.advance(120 * SECOND)
        (record,) = await rig.workers(queue=QUEUE)
        assert (record.identity.worker_id, record.running, record.session) == ("w", 1, False)
        assert (await rig.job(waiting)).wait.reason == WaitReason.NEXT
