"""Long polling with ClaimJobs and WaitJob."""

import asyncio

import pytest

from anvilmq_broker.domain.commands import Command, Outcome
from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.attempts import Claim, Claimed, Delivery
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.jobs import CancelJob, JobFound, WaitJob
from anvilmq_broker.domain.state import State, WaitReason
from anvilmq_broker.engine.inbox import CHUNK_ITEMS
from anvilmq_broker.engine.loop import MAX_JOBS_PER_READ
from tests.support import bundles
from tests.support.rules import rule
from tests.support.store_driver import expect_rejection
from tests.unit.engine.rig import Rig


def _claim(
    jobs: int = 1, wait_ms: int = 10_000, claim_id: str = "", worker_id: str = "caller"
) -> Claim:
    return Claim(bundles.identity(worker_id), [bundles.QUEUE], jobs, wait_ms, claim_id)


def _ask(rig: Rig, command: Command) -> asyncio.Future[Outcome]:
    return asyncio.ensure_future(rig.broker.submit(command))


def _deliveries(outcome: object) -> list[Delivery]:
    assert isinstance(outcome, Claimed), outcome
    return outcome.deliveries


async def test_waiting_claim_returns_the_jobs_of_the_first_batch_that_arrives(rig: Rig) -> None:
    claim = _ask(rig, _claim(5))
    await rig.engine.settle()
    assert not claim.done()
    await rig.add(bundles.new_job(), bundles.new_job())
    assert len(_deliveries(await claim)) == 2
    later = await rig.add_one()
    assert await rig.state(later) is State.WAITING


async def test_claim_returns_no_jobs_on_timeout(rig: Rig) -> None:
    claim = _ask(rig, _claim())
    await rig.engine.advance(9_999)
    assert not claim.done()
    await rig.engine.advance(1)
    assert _deliveries(await claim) == []
    ref = await rig.add_one()
    assert await rig.state(ref) is State.WAITING


async def test_claim_without_a_wait_time_returns_immediately(rig: Rig) -> None:
    assert _deliveries(await rig.broker.submit(_claim(wait_ms=0))) == []


@rule("1.4")
async def test_repeated_claim_id_returns_the_same_jobs_while_they_are_leased(rig: Rig) -> None:
    await rig.add(*(bundles.new_job() for _ in range(3)))
    first = _deliveries(await rig.broker.submit(_claim(2, claim_id="c1")))
    assert len(first) == 2
    again = _deliveries(await rig.broker.submit(_claim(2, claim_id="c1")))
    assert [(item.number, item.token) for item in again] == [
        (item.number, item.token) for item in first
    ]
    assert len(_deliveries(await rig.broker.submit(_claim(2, claim_id="c2")))) == 1


@rule("1.4")
@pytest.mark.parametrize("first_waits", [False, True])
async def test_waiting_claims_with_the_same_id_receive_the_same_response(
    rig: Rig, first_waits: bool
) -> None:
    gateway = await rig.engine.connect()
    asked = [_ask(rig, _claim(2, claim_id="c1"))]
    if first_waits:
        await rig.engine.settle()
    asked += [_ask(rig, _claim(2, claim_id="c1")) for _ in range(5)]
    asked += [asyncio.ensure_future(gateway.submit(_claim(2, claim_id="c1"))) for _ in range(4)]
    await rig.engine.settle()
    await rig.add(*(bundles.new_job() for _ in range(3)))
    tokens = [[item.token for item in _deliveries(await each)] for each in asked]
    assert len(tokens[0]) == 2
    assert tokens == [tokens[0]] * 10
    assert rig.store.counts() == {
        (bundles.QUEUE, State.ACTIVE): 2,
        (bundles.QUEUE, State.WAITING): 1,
    }


async def test_abandoning_one_duplicate_claim_leaves_the_others_waiting(rig: Rig) -> None:
    gateway = await rig.engine.connect()
    first = asyncio.ensure_future(gateway.submit(_claim(claim_id="c1")))
    await rig.engine.settle()
    second, third = (
        _ask(rig, _claim(claim_id="c1", wait_ms=1_000)),
        _ask(rig, _claim(claim_id="c1")),
    )
    await rig.engine.settle()
    await gateway.close()
    await asyncio.wait({first})
    await rig.engine.advance(1_000)
    assert _deliveries(await second) == []
    await rig.add_one()
    assert len(_deliveries(await third)) == 1


async def test_cancelled_claim_takes_no_job(rig: Rig) -> None:
    claim = _ask(rig, _claim())
    await rig.engine.settle()
    claim.cancel()
    await rig.engine.settle()
    ref = await rig.add_one()
    assert await rig.state(ref) is State.WAITING


async def test_jobs_in_flight_to_a_cancelled_claim_are_requeued_without_counting_an_attempt(
    rig: Rig,
) -> None:
    ref = await rig.add_one()
    claim = _ask(rig, _claim())
    await asyncio.sleep(0)
    # The engine responds in its next iteration, but the caller cancels before the response is
    # read.
    rig.broker._flush()
    rig.engine._engine.step()
    claim.cancel()
    await rig.engine.settle()
    job = await rig.job(ref)
    assert (job.state, job.attempt, job.starts) == (State.WAITING, 0, 0)


async def test_jobs_that_arrive_together_with_the_cancellation_are_requeued(rig: Rig) -> None:
    ref = await rig.add_one()
    claim = _ask(rig, _claim())
    await asyncio.sleep(0)
    rig.broker._flush()
    rig.engine._engine.step()
    # The client reads the response, but the calling task is cancelled before it resumes.
    asyncio.get_running_loop().call_soon(claim.cancel)
    await asyncio.sleep(0)
    await rig.engine.settle()
    assert claim.cancelled()
    job = await rig.job(ref)
    assert (job.state, job.attempt, job.starts) == (State.WAITING, 0, 0)


@rule("1.4")
async def test_retried_claim_keeps_its_jobs_when_the_first_response_is_discarded(rig: Rig) -> None:
    await rig.add_one()
    gateway = await rig.engine.connect()
    first = _ask(rig, _claim(claim_id="c1"))
    second = asyncio.ensure_future(gateway.submit(_claim(claim_id="c1")))
    await asyncio.sleep(0)
    rig.broker._flush()
    gateway._flush()
    # The engine receives both calls before it responds. The first is cancelled while its
    # response is in flight.
    rig.engine._engine.step()
    first.cancel()
    (delivery,) = _deliveries(await second)
    await rig.engine.settle()
    assert first.cancelled()
    await gateway.close()
    assert (await rig.settle(bundles.complete(delivery))).rejected == []


@rule("1.4")
async def test_claim_cancelled_and_retried_in_one_batch_keeps_its_jobs(rig: Rig) -> None:
    first = _ask(rig, _claim(claim_id="c1"))
    await rig.engine.settle()
    # Add enough jobs to push the next messages into a second chunk of the batch, after a job
    # has started.
    adding = _ask(rig, AddJobs([bundles.new_job() for _ in range(CHUNK_ITEMS)]))
    await asyncio.sleep(0)
    first.cancel()
    await asyncio.sleep(0)
    second = _ask(rig, _claim(claim_id="c1"))
    await asyncio.sleep(0)
    rig.broker._flush()
    rig.engine._engine.step()
    await adding
    (delivery,) = _deliveries(await second)
    await rig.engine.settle()
    assert (await rig.settle(bundles.complete(delivery))).rejected == []


async def test_gateway_disconnect_removes_its_waiting_claims(rig: Rig) -> None:
    gateway = await rig.engine.connect()
    claim = asyncio.ensure_future(gateway.submit(_claim()))
    await rig.engine.settle()
    await gateway.close()
    await asyncio.wait({claim})
    assert claim.exception() is not None
    ref = await rig.add_one()
    assert await rig.state(ref) is State.WAITING


async def test_claim_response_is_limited_to_four_mebibytes_and_preserves_queue_order(
    rig: Rig,
) -> None:
    for number in range(5):
        await rig.add(bundles.new_job(data=bytes([number]) * 1_500_000))
    got = [_deliveries(await rig.broker.submit(_claim(5, claim_id=f"c{n}"))) for n in range(3)]
    assert [[item.data[0] for item in response] for response in got] == [[0, 1], [2, 3], [4]]
    assert all(item.starts == 1 for response in got for item in response)


async def test_response_size_limit_applies_to_waiting_claims(rig: Rig) -> None:
    claim = _ask(rig, _claim(5))
    await rig.engine.settle()
    jobs = await rig.add(*(bundles.new_job(data=bytes(1_500_000)) for _ in range(3)))
    assert len(_deliveries(await claim)) == 2
    job = await rig.job(jobs[2])
    assert (job.state, job.starts) == (State.WAITING, 0)
    worker = await rig.working(credit=1)
    assert [item.number for item in worker.deliveries] == [jobs[2].number]


async def test_claimed_job_stalls_when_its_lease_expires(rig: Rig) -> None:
    ref = await rig.add_one()
    await rig.broker.submit(_claim())
    await rig.engine.advance(31_000)
    assert (await rig.job(ref)).stalled == 1


@rule("1.1")
async def test_job_in_an_unserved_queue_reports_that_it_has_no_worker(rig: Rig) -> None:
    ref = await rig.add_one()

    async def reason() -> int:
        wait = (await rig.job(ref)).wait
        assert wait is not None
        return wait.reason

    assert await reason() == WaitReason.NO_WORKER
    other = Claim(bundles.identity("x"), ["other"], 1)
    await rig.broker.submit(other)
    assert await reason() == WaitReason.NO_WORKER
    worker = await rig.working(credit=0)
    assert await reason() == WaitReason.NEXT
    worker.close()
    assert await reason() == WaitReason.NO_WORKER


@rule("1.1")
async def test_claim_caller_counts_as_a_worker_for_one_minute(rig: Rig) -> None:
    await rig.broker.submit(_claim(wait_ms=0))
    ref = await rig.add_one()
    wait = (await rig.job(ref)).wait
    assert wait is not None
    assert wait.reason == WaitReason.NEXT
    assert [(item.identity.worker_id, item.session) for item in await rig.workers()] == [
        ("caller", False)
    ]
    await rig.engine.advance(60_001)
    wait = (await rig.job(ref)).wait
    assert wait is not None
    assert wait.reason == WaitReason.NO_WORKER
    assert await rig.workers() == []


async def test_concurrent_waits_share_their_reads(rig: Rig, monkeypatch) -> None:
    refs = [await rig.add_one() for _ in range(MAX_JOBS_PER_READ)]
    store, reads = rig.engine._engine._store, []
    get_jobs = store.get_jobs
    monkeypatch.setattr(
        store, "get_jobs", lambda queries, now_ms: reads.append(1) or get_jobs(queries, now_ms)
    )

    watches = [asyncio.ensure_future(rig.broker.query(WaitJob(ref, 5_000))) for ref in refs]
    await rig.engine.settle()

    assert len(reads) == 1
    await rig.engine.advance(5_000)
    assert [result.job.number for result in await asyncio.gather(*watches)] == [
        ref.number for ref in refs
    ]
    assert len(reads) == 2


async def test_wait_job_returns_the_current_state_on_timeout(rig: Rig) -> None:
    ref = await rig.add_one()
    watch = asyncio.ensure_future(rig.broker.query(WaitJob(ref, 5_000)))
    await rig.engine.advance(5_000)
    result = await watch
    assert isinstance(result, JobFound)
    assert result.job.state == State.WAITING


async def test_wait_job_returns_immediately_for_a_finished_or_missing_job(rig: Rig) -> None:
    ref = await rig.add_one()
    await rig.broker.submit(CancelJob(ref))
    result = await rig.broker.query(WaitJob(ref, 60_000))
    assert isinstance(result, JobFound)
    missing = await rig.broker.query(WaitJob(JobRef(99, 1), 60_000))
    assert expect_rejection(missing).reason == "JOB_NOT_FOUND"


async def test_wait_job_does_not_wait_for_an_active_job_with_another_creation_time(
    rig: Rig,
) -> None:
    await rig.working()
    ref = await rig.add_one()
    missing = await rig.broker.query(WaitJob(JobRef(ref.number, ref.created_ms + 1), 60_000))
    assert expect_rejection(missing).reason == "JOB_NOT_FOUND"


async def test_all_waiters_except_cancelled_ones_receive_the_result(rig: Rig) -> None:
    ref = await rig.add_one()
    watches = [asyncio.ensure_future(rig.broker.query(WaitJob(ref, 60_000))) for _ in range(3)]
    await rig.engine.settle()
    watches[0].cancel()
    await rig.engine.settle()
    assert len(rig.engine._engine.memory.watches) == 2
    await rig.broker.submit(CancelJob(ref))
    await asyncio.gather(*watches[1:])
    assert len(rig.engine._engine.memory.watches) == 0


async def test_cancelled_long_polls_release_their_in_flight_capacity(rig: Rig) -> None:
    wait = WaitJob(await rig.add_one(queue="other"), wait_ms=10_000)
    polls = [_ask(rig, _claim()), asyncio.ensure_future(rig.broker.query(wait))]
    await rig.engine.settle()
    assert all(poll.cancel() for poll in polls)
    await rig.engine.advance(10_000)
    assert (rig.broker._calls, rig.broker._others) == ({}, 0)
