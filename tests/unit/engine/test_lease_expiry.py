"""Lease expiry, attempt timeouts and cancellation of running jobs."""

from anvilmq_broker.domain.messages.jobs import CancelJob
from anvilmq_broker.domain.state import FinishReason, InterruptCause, State
from tests.support import bundles
from tests.support.rules import rule
from tests.unit.engine.rig import Rig


@rule("1.5")
async def test_expired_lease_is_recovered_within_one_second(one_slot, rig: Rig) -> None:
    ref = await rig.add_one()
    await rig.engine.advance(29_999)
    assert await rig.state(ref) is State.ACTIVE
    await rig.engine.advance(1_000)
    job = await rig.job(ref)
    assert (job.state, job.stalled, job.attempt) == (State.WAITING, 1, 0)
    (interrupt,) = one_slot.interrupts
    assert (interrupt.token, interrupt.cause) == (
        one_slot.deliveries[0].token,
        InterruptCause.LEASE_LOST,
    )


@rule("1.4")
async def test_renewal_extends_a_lease_without_a_write(one_slot, rig: Rig) -> None:
    ref = await rig.add_one()
    before = rig.store.export()
    for _ in range(5):
        await rig.engine.advance(20_000)
        assert await rig.renew(one_slot.deliveries[0]) == []
    assert await rig.state(ref) is State.ACTIVE
    assert {table: rows for table, rows in rig.store.export().items() if table == "jobs"} == {
        "jobs": before["jobs"]
    }


@rule("1.4")
async def test_renewing_a_lost_lease_returns_an_interrupt(one_slot, rig: Rig) -> None:
    await rig.add_one()
    await rig.engine.advance(31_000)
    (interrupt,) = await rig.renew(one_slot.deliveries[0])
    assert interrupt.cause == InterruptCause.LEASE_LOST


@rule("1.5")
async def test_unresponsive_worker_receives_no_jobs_until_it_sends_a_message(rig: Rig) -> None:
    frozen = await rig.working(credit=5)
    ref = await rig.add_one()
    await rig.engine.advance(31_000)
    await rig.engine.advance(31_000)
    job = await rig.job(ref)
    assert (job.state, job.stalled) == (State.WAITING, 1)
    healthy = await rig.working(credit=1, worker_id="healthy")
    assert [delivery.number for delivery in healthy.deliveries] == [ref.number]
    later = await rig.add_one()
    assert len(frozen.deliveries) == 1
    frozen.credit(0)
    await rig.engine.advance(0)
    assert frozen.deliveries[-1].number == later.number


@rule("1.5")
async def test_jobs_that_stall_together_are_redelivered_oldest_first(rig: Rig) -> None:
    worker = await rig.working(credit=3)
    jobs = await rig.add(*(bundles.new_job() for _ in range(3)))
    await rig.engine.advance(31_000)
    worker.credit(3)
    await rig.engine.settle()
    assert [item.number for item in worker.deliveries[3:]] == [ref.number for ref in jobs]


@rule("1.5")
async def test_expired_leases_beyond_the_batch_limit_are_all_recovered(rig: Rig) -> None:
    await rig.working(credit=1_000)
    await rig.add(*(bundles.new_job() for _ in range(1_000)))
    await rig.engine.advance(31_000)
    counts = rig.store.counts()
    assert counts[bundles.QUEUE, State.WAITING] == 1_000


@rule("1.4")
async def test_renewals_do_not_extend_the_attempt_timeout(one_slot, rig: Rig) -> None:
    policy = bundles.policy(attempt_timeout_ms=45_000, max_attempts=1)
    ref = await rig.add_one(policy=policy)
    await rig.engine.advance(20_000)
    await rig.renew(one_slot.deliveries[0])
    await rig.engine.advance(24_999)
    assert await rig.state(ref) is State.ACTIVE
    await rig.engine.advance(1)
    job = await rig.job(ref)
    assert (job.state, job.finish_reason) == (State.FAILED, FinishReason.ATTEMPT_TIMEOUT)
    assert [item.cause for item in one_slot.interrupts] == [InterruptCause.ATTEMPT_TIMEOUT]
    (late,) = await rig.renew(one_slot.deliveries[0])
    assert late.cause == InterruptCause.LEASE_LOST


async def test_settled_attempt_does_not_time_out_later(one_slot, rig: Rig) -> None:
    ref = await rig.add_one(policy=bundles.policy(attempt_timeout_ms=45_000))
    await rig.settle(bundles.complete(one_slot.deliveries[0]))
    assert len(rig.engine._engine.memory.leases._timeouts) == 0
    await rig.engine.advance(60_000)
    assert await rig.state(ref) is State.COMPLETED
    assert one_slot.interrupts == []


@rule("1.9")
async def test_cancelled_job_of_a_lost_worker_finishes_when_its_lease_expires(
    one_slot, rig: Rig
) -> None:
    ref = await rig.add_one()
    one_slot.close()
    await rig.broker.submit(CancelJob(ref))
    await rig.engine.advance(31_000)
    assert await rig.state(ref) is State.CANCELLED


@rule("1.9")
async def test_a_started_job_does_not_expire(one_slot, rig: Rig) -> None:
    ref = await rig.add_one(expires_after_ms=10_000)
    await rig.settle(bundles.fail(one_slot.deliveries[0], retry_after_ms=60_000))
    await rig.engine.advance(20_000)
    assert await rig.state(ref) is State.DELAYED


@rule("1.9")
async def test_cancelled_parked_job_is_not_requeued(rig: Rig) -> None:
    worker = await rig.working(credit=2)
    ref = await rig.add_one()
    await rig.settle(bundles.release(worker.deliveries[0], delay_ms=5_000))
    await rig.broker.submit(CancelJob(ref))
    await rig.engine.advance(10_000)
    assert await rig.state(ref) is State.CANCELLED
    assert len(worker.deliveries) == 1
