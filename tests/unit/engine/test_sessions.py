"""Opening, resuming, replacing, draining and losing worker sessions."""

import asyncio

from structlog.testing import capture_logs

from anvilmq_broker.domain.messages.adding import AddedJobs, AddJobs
from anvilmq_broker.domain.messages.attempts import Claim, Claimed, WorkerIdentity
from anvilmq_broker.domain.messages.common import Done, JobRef
from anvilmq_broker.domain.messages.jobs import CancelJob
from anvilmq_broker.domain.messages.workers import (
    Deliveries,
    Drained,
    DrainWorker,
    GoAway,
    ListWorkers,
    Opened,
    SessionEnded,
    SessionSeen,
    Undeliver,
    WorkerPage,
)
from anvilmq_broker.domain.state import InterruptCause, State
from anvilmq_broker.engine.calls.waits import MAX_CALLERS
from anvilmq_broker.ipc import link
from tests.support import bundles
from tests.support.rules import rule
from tests.support.store_driver import expect_rejection
from tests.unit.engine.rig import Rig, Worker


async def test_opened_is_the_first_notice(rig: Rig) -> None:
    await rig.add_one()
    worker = await rig.working()
    assert [type(notice) for notice in worker.notices] == [Opened, Deliveries]


async def test_closing_a_session_discards_credit_and_keeps_leases(rig: Rig, worker: Worker) -> None:
    first = await rig.add_one()
    worker.close()
    second = await rig.add_one()
    assert await rig.state(first) is State.ACTIVE
    assert await rig.state(second) is State.WAITING
    assert await rig.renew(worker.deliveries[0]) == []


async def test_resuming_a_lost_lease_returns_an_interrupt(rig: Rig, worker: Worker) -> None:
    await rig.add_one()
    (delivery,) = worker.deliveries
    await rig.settle(bundles.complete(delivery))
    again = rig.worker()
    again.open(bundles.lease(delivery))
    await rig.engine.settle()
    (interrupt,) = again.of(Opened)[0].interrupts
    assert (interrupt.token, interrupt.cause) == (delivery.token, InterruptCause.LEASE_LOST)


@rule("1.9")
async def test_resuming_a_cancelled_job_reports_the_cancellation(rig: Rig, worker: Worker) -> None:
    ref = await rig.add_one()
    worker.close()
    await rig.broker.submit(CancelJob(ref, "enough"))
    again = rig.worker()
    again.open(bundles.lease(worker.deliveries[0]))
    await rig.engine.settle()
    (interrupt,) = again.of(Opened)[0].interrupts
    assert (interrupt.cause, interrupt.reason) == (InterruptCause.CANCEL_REQUESTED, "enough")


async def test_resuming_a_lease_renews_it(rig: Rig, worker: Worker) -> None:
    ref = await rig.add_one()
    worker.close()
    await rig.engine.advance(29_000)
    rig.worker().open(bundles.lease(worker.deliveries[0]))
    await rig.engine.advance(29_000)
    assert await rig.state(ref) is State.ACTIVE


async def test_opening_a_session_does_not_requeue_jobs_from_claim_calls(rig: Rig) -> None:
    ref = await rig.add_one()
    claimed = await rig.broker.submit(Claim(bundles.identity(), [bundles.QUEUE], 1))
    assert isinstance(claimed, Claimed)
    rig.worker().open()
    await rig.engine.settle()
    assert await rig.state(ref) is State.ACTIVE


async def test_a_second_session_of_a_worker_replaces_the_first(rig: Rig) -> None:
    first = await rig.working()
    second = await rig.working()
    assert first.of(SessionEnded) == [SessionEnded(first.session, "SESSION_REPLACED")]
    await rig.add_one()
    assert first.deliveries == []
    assert len(second.deliveries) == 1
    assert len(await rig.workers()) == 1


async def test_closing_a_replaced_session_leaves_its_successor_alone(rig: Rig) -> None:
    first = await rig.working()
    second = await rig.working()
    first.close()
    await rig.add_one()
    assert len(second.deliveries) == 1


async def test_drained_session_receives_no_jobs(rig: Rig, worker: Worker) -> None:
    worker.drain()
    await rig.add_one()
    assert worker.of(Drained) == [Drained(worker.session, [1])]
    assert worker.deliveries == []
    assert [record.draining for record in await rig.workers()] == [True]


async def test_a_drained_pool_works_again_after_new_credit(rig: Rig, worker: Worker) -> None:
    worker.drain(1)
    worker.credit(1)
    await rig.add_one()
    assert len(worker.deliveries) == 1
    assert [record.draining for record in await rig.workers()] == [False]


async def test_deliveries_from_the_same_batch_precede_the_drained_notice(rig: Rig) -> None:
    worker = await rig.working(credit=0)
    await rig.add_one()
    worker.credit(1)
    await rig.engine.settle()
    worker.credit(1)
    worker.drain()
    await rig.engine.settle()
    assert isinstance(worker.notices[-1], Drained)


async def test_undelivered_job_returns_to_the_front_without_counting_an_attempt(
    one_slot, rig: Rig
) -> None:
    first, second = await rig.add(bundles.new_job(), bundles.new_job())
    rig.broker.attach(Undeliver(one_slot.session, [bundles.lease(one_slot.deliveries[0])]))
    one_slot.close()
    await rig.engine.settle()
    job = await rig.job(first)
    assert (job.state, job.attempt, job.starts, job.stalled) == (State.WAITING, 0, 0, 0)
    other = await rig.working(credit=2, worker_id="w2")
    assert [item.number for item in other.deliveries] == [first.number, second.number]


async def test_job_is_requeued_if_its_session_closes_in_the_same_batch(one_slot, rig: Rig) -> None:
    # The batch has two chunks. The first reserves the slot, and the second closes the session.
    adds = AddJobs([bundles.new_job() for _ in range(300)])
    adding = asyncio.ensure_future(rig.broker.submit(adds))
    await asyncio.sleep(0)
    one_slot.close()
    added = await adding
    await rig.engine.settle()
    assert isinstance(added, AddedJobs)
    assert added.states[0] == State.ACTIVE
    assert one_slot.deliveries == []
    job = await rig.job(JobRef(added.first_number, added.created_ms))
    assert (job.state, job.starts) == (State.WAITING, 0)


async def test_gateway_disconnect_closes_sessions_and_keeps_leases(rig: Rig) -> None:
    gateway = await rig.engine.connect()
    worker = rig.worker("w", broker=gateway).open().credit(5)
    await rig.engine.settle()
    ref = await rig.add_one()
    await gateway.close()
    await rig.engine.settle()
    assert worker.of(SessionEnded)[-1].reason == "NOT_READY"
    assert await rig.workers() == []
    assert await rig.state(ref) is State.ACTIVE
    second = await rig.add_one()
    assert await rig.state(second) is State.WAITING


async def test_worker_can_be_drained_through_any_gateway(rig: Rig, worker: Worker) -> None:
    gateway = await rig.engine.connect()
    assert await gateway.submit(DrainWorker(bundles.WORKER, "rollout")) == Done()
    await rig.engine.settle()
    assert worker.of(GoAway) == [GoAway(worker.session, "rollout", True)]
    await gateway.close()


async def test_draining_an_unknown_worker_is_rejected(rig: Rig) -> None:
    outcome = expect_rejection(await rig.broker.submit(DrainWorker("unknown")))
    assert outcome.reason == "WORKER_NOT_FOUND"
    assert outcome.metadata == {"worker_id": "unknown"}


async def test_worker_list_is_paginated_and_includes_running_jobs(rig: Rig) -> None:
    for name in ("a", "b", "c"):
        await rig.working(4, name)
    await rig.add(bundles.new_job(), bundles.new_job())
    records = await rig.workers(queue=bundles.QUEUE)
    assert [(item.identity.worker_id, item.running, item.open_credit) for item in records] == [
        ("a", 1, 3),
        ("b", 1, 3),
        ("c", 0, 4),
    ]
    page = await rig.broker.query(ListWorkers(limit=2))
    assert isinstance(page, WorkerPage)
    assert page.next == "b"
    assert [item.identity.worker_id for item in await rig.workers(after="b")] == ["c"]
    assert await rig.workers(queue="other") == []
    assert await rig.workers(allowed=["x*"]) == []


async def test_worker_list_reports_the_last_seen_time(rig: Rig, worker: Worker) -> None:
    await rig.engine.advance(5_000)
    rig.broker.attach(SessionSeen(worker.session))
    await rig.engine.settle()
    (record,) = await rig.workers()
    assert record.last_seen_at_ms - record.connected_at_ms == 5_000


async def test_backlogged_worker_receives_no_jobs_until_it_catches_up(
    rig: Rig, worker: Worker
) -> None:
    rig.broker.attach(link.Backlog(worker.session, True))
    ref = await rig.add_one()
    worker.credit(1)
    rig.broker.attach(SessionSeen(worker.session))
    await rig.engine.settle()
    assert await rig.state(ref) is State.WAITING
    other = await rig.add_one(queue="other")
    reader = await rig.working(1, "reader", "other")
    assert [item.number for item in reader.deliveries] == [other.number]
    rig.broker.attach(link.Backlog(worker.session, False))
    await rig.engine.settle()
    assert [item.number for item in worker.deliveries] == [ref.number]


async def test_new_session_is_logged() -> None:
    with capture_logs() as lines:
        async with Rig() as rig:
            await rig.working(worker_id="mailer-1")
    assert [line["worker_id"] for line in lines if line["event"] == "worker_connected"] == [
        "mailer-1"
    ]


async def test_only_the_newest_calls_with_one_claim_id_receive_its_jobs(rig: Rig) -> None:
    claim = Claim(WorkerIdentity("w"), ["q"], 1, 60_000, "repeated")
    calls = [rig.broker.ask(claim) for _ in range(MAX_CALLERS + 2)]
    await rig.engine.settle()
    await rig.add(bundles.new_job("q"))
    assert [len(result.deliveries) for result in await asyncio.gather(*calls)] == [0, 0] + [
        1
    ] * MAX_CALLERS
