"""Worker sessions and leases, tested through the engine on each store and over IPC."""

from anvilmq_broker.domain.messages.attempts import Claim, Claimed, Interrupt, Settled
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.jobs import CancelJob, CancelledJob
from anvilmq_broker.domain.messages.workers import Drained, Opened, Undeliver
from anvilmq_broker.domain.state import FinishReason, InterruptCause, State
from tests.support import bundles
from tests.support.bundles import complete, fail, lease, new_job, policy, release
from tests.support.rules import rule
from tests.unit.conformance.lab import Lab, LabRig
from tests.unit.engine.rig import Worker

SECOND = 1_000


@rule("1.2")
async def test_delivery_matches_the_added_job(rig: LabRig) -> None:
    worker = await rig.working(credit=2)
    payload, labels = bytes(range(256)) * 4_096, {"täg": "☃"}
    ref = await rig.add_one(
        data=payload, labels=labels, headers={"a": "b"}, key="k", content_type="x/y"
    )
    (delivery,) = worker.deliveries
    assert bundles.ref(delivery) == ref
    assert (delivery.data, delivery.labels, delivery.headers) == (payload, labels, {"a": "b"})
    assert (delivery.key, delivery.content_type, delivery.pool) == ("k", "x/y", 1)


@rule("1.3")
async def test_jobs_are_delivered_in_priority_order(rig: LabRig) -> None:
    await rig.add(
        *(new_job(name=f"p{priority}", priority=priority) for priority in (5, 0, 2_097_151, 0, 1))
    )
    worker = await rig.working(credit=1)
    for _ in range(4):
        worker.credit(1)
        await rig.engine.settle()
    assert [delivery.name for delivery in worker.deliveries] == [
        "p0",
        "p0",
        "p1",
        "p5",
        "p2097151",
    ]


@rule("1.3")
async def test_due_job_starts_on_time_when_a_worker_is_idle(rig: LabRig, worker: Worker) -> None:
    await rig.add(
        new_job(name="later", delay_ms=20 * SECOND), new_job(name="soon", delay_ms=10 * SECOND)
    )
    await rig.engine.advance(10 * SECOND - 1)
    assert worker.deliveries == []
    await rig.engine.advance(1)
    assert [delivery.name for delivery in worker.deliveries] == ["soon"]
    await rig.engine.advance(10 * SECOND)
    assert [delivery.name for delivery in worker.deliveries] == ["soon", "later"]


@rule("1.3")
async def test_earlier_due_time_added_later_wakes_a_sleeping_worker(
    rig: LabRig, worker: Worker
) -> None:
    await rig.add_one(name="later", delay_ms=60 * SECOND)
    await rig.engine.advance(SECOND)
    await rig.add_one(name="earlier", delay_ms=2 * SECOND)
    await rig.add_one(name="now")
    assert [delivery.name for delivery in worker.deliveries] == ["now"]
    await rig.engine.advance(2 * SECOND)
    assert [delivery.name for delivery in worker.deliveries] == ["now", "earlier"]


@rule("1.3")
async def test_failed_job_starts_again_when_its_backoff_is_over(
    rig: LabRig, worker: Worker
) -> None:
    await rig.add_one()
    await rig.settle(fail(worker.deliveries[0], retry_after_ms=3 * SECOND))
    await rig.engine.advance(3 * SECOND - 1)
    assert len(worker.deliveries) == 1
    await rig.engine.advance(5)
    assert [delivery.attempt for delivery in worker.deliveries] == [1, 2]


@rule("1.4")
async def test_batch_wakes_one_idle_worker_per_job(rig: LabRig) -> None:
    workers = [await rig.working(1, f"w{n}") for n in range(5)]
    await rig.add(*(new_job() for _ in range(3)))
    assert sorted(len(worker.deliveries) for worker in workers) == [0, 0, 1, 1, 1]
    await rig.add(*(new_job() for _ in range(3)))
    assert [len(worker.deliveries) for worker in workers] == [1] * 5


@rule("1.4")
async def test_nothing_is_delivered_beyond_the_credit_or_for_another_queue(rig: LabRig) -> None:
    worker, other = await rig.working(credit=2), await rig.working(5, "w2", "other")
    jobs = await rig.add(*(new_job() for _ in range(5)))
    assert (len(worker.deliveries), other.deliveries) == (2, [])
    assert [await rig.state(ref) for ref in jobs] == [State.ACTIVE] * 2 + [State.WAITING] * 3
    worker.credit(2)
    await rig.engine.settle()
    assert [bundles.ref(delivery) for delivery in worker.deliveries] == jobs[:4]


@rule("1.4")
async def test_renewal_protects_a_long_job(rig: LabRig, worker: Worker) -> None:
    ref = await rig.add_one()
    for _ in range(10):
        await rig.engine.advance(20 * SECOND)
        assert await rig.renew(*worker.deliveries) == []
    assert (await rig.settle(complete(worker.deliveries[0]))).rejected == []
    assert (await rig.job(ref)).stalled == 0


@rule("1.4")
async def test_attempt_times_out_despite_renewals(rig: LabRig, worker: Worker) -> None:
    ref = await rig.add_one(policy=policy(attempt_timeout_ms=50 * SECOND, max_attempts=1))
    (running,) = worker.deliveries
    for _ in range(2):
        await rig.engine.advance(20 * SECOND)
        await rig.renew(running)
    await rig.engine.advance(11 * SECOND)
    job = await rig.job(ref)
    assert (job.state, job.finish_reason) == (State.FAILED, FinishReason.ATTEMPT_TIMEOUT)
    assert [(item.token, item.cause) for item in worker.interrupts] == [
        (running.token, InterruptCause.ATTEMPT_TIMEOUT)
    ]
    assert [item.reason for item in (await rig.settle(complete(running))).rejected] == [
        "LEASE_LOST"
    ]


@rule("1.4")
async def test_expired_lease_cannot_settle_a_reassigned_job(rig: LabRig) -> None:
    zombie = await rig.working(1, "zombie")
    ref = await rig.add_one()
    (old,) = zombie.deliveries
    await rig.engine.advance(31 * SECOND)
    holder = await rig.working(1, "holder")
    assert [(item.token, item.cause) for item in zombie.interrupts] == [
        (old.token, InterruptCause.LEASE_LOST)
    ]
    settled = await rig.settle(complete(old, b"late"), complete(holder.deliveries[0], b"right"))
    assert [(item.reason, item.index) for item in settled.rejected] == [("LEASE_LOST", 0)]
    assert settled.states == bytes([0, State.COMPLETED])
    assert (await rig.job(ref)).result == b"right"


@rule("1.4")
async def test_repeated_settlement_returns_the_original_result(rig: LabRig, worker: Worker) -> None:
    await rig.add_one()
    item = complete(worker.deliveries[0])
    assert await rig.settle(item) == await rig.settle(item) == Settled(bytes([State.COMPLETED]))


@rule("1.4")
async def test_repeated_claim_returns_the_same_jobs(rig: LabRig) -> None:
    await rig.add(*(new_job() for _ in range(3)))
    claim = Claim(bundles.identity("caller"), ["mail"], 2, 0, "c1")
    first = await rig.broker.submit(claim)
    assert isinstance(first, Claimed)
    assert len(first.deliveries) == 2
    assert await rig.broker.submit(claim) == first
    await rig.settle(*(complete(delivery) for delivery in first.deliveries))
    last = await rig.broker.submit(claim)
    assert isinstance(last, Claimed)
    assert len(last.deliveries) == 1


@rule("1.5")
async def test_job_of_a_dead_worker_is_requeued_first_within_a_second_of_lease_expiry(
    lab: Lab, rig: LabRig
) -> None:
    await rig.add(new_job(name="first"), new_job(name="second"))
    await rig.working(1, "killed")
    await rig.engine.advance(30 * SECOND - 1)
    other = await rig.working(0, "w2")
    assert (await rig.job(JobRef(1, lab.clock.wall_ms() - 30 * SECOND + 1))).state == State.ACTIVE
    await rig.engine.advance(SECOND)
    other.credit(1)
    await rig.engine.settle()
    (again,) = other.deliveries
    assert (again.name, again.attempt, again.stalled, again.starts) == ("first", 1, 1, 2)


@rule("1.5")
async def test_job_that_keeps_stalling_fails(rig: LabRig) -> None:
    ref = await rig.add_one()
    workers = [await rig.working(credit=1, worker_id=f"worker-{number}") for number in range(6)]
    for _ in range(5):
        await rig.engine.advance(31 * SECOND)
    job = await rig.job(ref)
    assert (job.state, job.finish_reason, job.stalled) == (
        State.FAILED,
        FinishReason.STALLED,
        4,
    )
    assert sum(len(worker.deliveries) for worker in workers) == 4


@rule("1.5")
async def test_restart_grants_active_jobs_a_full_lease(lab: Lab) -> None:
    async with lab.open() as rig:
        worker = await rig.working()
        ref = await rig.add_one()
        await rig.engine.advance(29 * SECOND)
    async with lab.open() as rig:
        await rig.engine.advance(29 * SECOND)
        assert await rig.state(ref) is State.ACTIVE
        assert (await rig.settle(complete(worker.deliveries[0]))).rejected == []


@rule("1.5")
async def test_unrenewed_lease_expires_after_a_restart(lab: Lab) -> None:
    async with lab.open() as rig:
        await rig.working()
        ref = await rig.add_one()
    async with lab.open() as rig:
        await rig.engine.advance(31 * SECOND)
        job = await rig.job(ref)
        assert (job.state, job.stalled) == (State.WAITING, 1)


@rule("1.24")
async def test_restart_grace_is_stored_until_its_lease_is_renewed_in_a_session(lab: Lab) -> None:
    async with lab.open() as rig:
        worker = rig.worker().open(supports_restart_grace=True).credit(2)
        renewed, other = await rig.add(new_job(), new_job())
        assert await rig.engine.prepare_restart(300 * SECOND) == {bundles.WORKER: 300 * SECOND}
    async with lab.open() as rig:
        await rig.renew(worker.deliveries[0], worker_id=bundles.WORKER)
    async with lab.open() as rig:
        await rig.engine.advance(299 * SECOND)
        assert await rig.state(renewed) is State.WAITING
        assert await rig.state(other) is State.ACTIVE
        await rig.engine.advance(2 * SECOND)
        assert await rig.state(other) is State.WAITING


@rule("1.5")
async def test_undelivered_job_is_requeued_without_an_attempt_or_stall(rig: LabRig) -> None:
    worker = await rig.working(credit=1)
    ref = await rig.add_one()
    rig.broker.attach(Undeliver(worker.session, [lease(worker.deliveries[0])]))
    await rig.engine.settle()
    job = await rig.job(ref)
    assert (job.state, job.attempt, job.starts, job.stalled) == (State.WAITING, 0, 0, 0)


@rule("1.4")
async def test_reconnecting_worker_keeps_only_the_leases_it_resumes(rig: LabRig) -> None:
    worker = await rig.working(credit=2)
    kept, lost = await rig.add(new_job(), new_job())
    worker.close()
    again = rig.worker().open(lease(worker.deliveries[0]))
    await rig.engine.settle()
    assert [notice.interrupts for notice in again.of(Opened)] == [[]]
    assert [await rig.state(ref) for ref in (kept, lost)] == [State.ACTIVE, State.WAITING]
    requeued = await rig.job(lost)
    assert (requeued.attempt, requeued.starts) == (0, 1)
    assert (await rig.settle(complete(worker.deliveries[0]))).rejected == []


@rule("1.4")
async def test_resuming_a_lost_lease_returns_an_interrupt(rig: LabRig) -> None:
    worker = await rig.working(credit=1)
    await rig.add_one()
    worker.close()
    await rig.engine.advance(31 * SECOND)
    again = rig.worker().open(lease(worker.deliveries[0]))
    await rig.engine.settle()
    (opened,) = again.of(Opened)
    assert [interrupt.cause for interrupt in opened.interrupts] == [InterruptCause.LEASE_LOST]


@rule("1.7")
async def test_drained_worker_keeps_running_jobs_and_gets_no_new_ones(rig: LabRig) -> None:
    worker = await rig.working(credit=2)
    await rig.add_one()
    worker.drain()
    await rig.engine.settle()
    assert [notice.pools for notice in worker.of(Drained)] == [[1]]
    await rig.add_one()
    await rig.engine.advance(20 * SECOND)
    assert await rig.renew(*worker.deliveries) == []
    await rig.engine.advance(20 * SECOND)
    assert len(worker.deliveries) == 1
    assert (await rig.settle(release(worker.deliveries[0]))).states == bytes([State.WAITING])


@rule("1.7")
async def test_job_released_with_a_delay_goes_first_when_the_delay_is_over(rig: LabRig) -> None:
    worker = await rig.working(credit=1)
    await rig.add(new_job(name="first"), new_job(name="second"), new_job(name="third"))
    await rig.settle(release(worker.deliveries[0], delay_ms=5 * SECOND))
    worker.credit(1)
    await rig.engine.advance(5 * SECOND)
    worker.credit(2)
    await rig.engine.settle()
    assert [delivery.name for delivery in worker.deliveries] == [
        "first",
        "second",
        "first",
        "third",
    ]
    assert worker.deliveries[2].attempt == 1


@rule("1.9")
async def test_cancellation_interrupts_the_worker_and_keeps_the_lease_valid(
    rig: LabRig, worker: Worker
) -> None:
    ref = await rig.add_one()
    (running,) = worker.deliveries
    assert await rig.broker.submit(CancelJob(ref, "stop")) == CancelledJob(State.ACTIVE, True)
    await rig.engine.settle()
    interrupt = Interrupt(*_fields(ref), running.token, InterruptCause.CANCEL_REQUESTED, "stop")
    assert worker.interrupts == [interrupt]
    await rig.engine.advance(20 * SECOND)
    # The renewal repeats the interrupt and still extends the lease.
    assert await rig.renew(running) == [interrupt]
    await rig.engine.advance(20 * SECOND)
    assert (await rig.settle(complete(running))).states == bytes([State.CANCELLED])


@rule("1.9")
async def test_unacknowledged_cancellation_completes_at_lease_expiry(rig: LabRig) -> None:
    await rig.working()
    ref = await rig.add_one()
    await rig.broker.submit(CancelJob(ref))
    await rig.engine.advance(31 * SECOND)
    assert await rig.state(ref) is State.CANCELLED


@rule("1.9")
async def test_unstarted_job_expires_on_time(rig: LabRig) -> None:
    waiting, delayed = await rig.add(
        new_job(expires_after_ms=5 * SECOND),
        new_job(delay_ms=60 * SECOND, expires_after_ms=5 * SECOND),
    )
    await rig.engine.advance(5 * SECOND - 1)
    assert await rig.state(waiting) is State.WAITING
    await rig.engine.advance(1)
    assert [await rig.state(ref) for ref in (waiting, delayed)] == [State.CANCELLED] * 2
    assert (await rig.job(waiting)).finish_reason == FinishReason.EXPIRED
    worker = await rig.working()
    assert worker.deliveries == []


def _fields(ref: JobRef) -> tuple[int, int]:
    return ref.number, ref.created_ms
