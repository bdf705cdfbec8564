"""A worker that polls with ClaimJobs counts as a worker while it claims or holds jobs."""

import pytest

from anvilmq_broker.domain.messages.attempts import Claim, WorkerIdentity
from anvilmq_broker.domain.messages.queues import GetQueue
from anvilmq_broker.domain.messages.schedulers import GetScheduler, UpsertScheduler
from anvilmq_broker.domain.state import WaitReason
from anvilmq_broker.engine.workers import pollers
from anvilmq_broker.engine.workers.leases import Leases
from tests.support import bundles
from tests.support.rules import rule
from tests.unit.conformance.scheduling import MINUTE, SECOND, spec
from tests.unit.engine.rig import Rig

pytestmark = rule("1.25")

QUEUE = bundles.QUEUE
PRESENT = {"listed": 1, "queue": 1, "metric": 1, "reason": WaitReason.NEXT}
ABSENT = {"listed": 0, "queue": 0, "metric": 0, "reason": WaitReason.NO_WORKER}


async def claim(rig, *queues, worker_id="w"):
    request = Claim(WorkerIdentity(worker_id), list(queues or [QUEUE]), 1, 0, "")
    return (await rig.send(request)).deliveries


async def hold_job(rig, *queues):
    """Claim a job that has a lease of ten minutes."""
    await rig.add_one(policy=bundles.policy(lease_ms=10 * MINUTE))
    (delivery,) = await claim(rig, *queues)
    return delivery


async def views(rig, queue=QUEUE):
    """Add a job, and return what each view of the broker says about the queue's workers."""
    waiting = await rig.add_one(queue=queue)
    (record,) = (await rig.broker.query(GetQueue(queue))).queues
    return {
        "listed": len(await rig.workers(queue=queue)),
        "queue": record.workers,
        "metric": rig.metric("anvilmq_workers", queue, "working"),
        "reason": (await rig.job(waiting)).wait.reason,
    }


async def test_worker_without_a_job_counts_for_a_minute(rig):
    await claim(rig)
    await rig.engine.advance(60 * SECOND)
    assert await views(rig) == PRESENT
    await rig.engine.advance(1)
    assert await views(rig) == ABSENT


async def test_worker_counts_between_two_of_the_longest_waits(rig):
    waiting = rig.broker.ask(Claim(WorkerIdentity("w"), [QUEUE], 1, 60 * SECOND, "c"))
    await rig.engine.settle()
    await rig.engine.advance(61 * SECOND)
    assert (await waiting).deliveries == []
    assert await views(rig) == PRESENT


async def test_busy_worker_counts_for_every_queue_of_its_claim_until_its_lease_expires(rig):
    await hold_job(rig, QUEUE, "other")
    await rig.engine.advance(10 * MINUTE - SECOND)
    assert await views(rig) == PRESENT
    assert await views(rig, "other") == PRESENT
    await rig.engine.advance(2 * SECOND)
    assert await views(rig) == ABSENT
    assert await views(rig, "other") == ABSENT


async def test_worker_counts_between_a_long_job_and_its_next_claim(rig):
    delivery = await hold_job(rig)
    await rig.engine.advance(5 * MINUTE)
    await rig.settle(bundles.complete(delivery))
    assert await views(rig) == PRESENT
    await rig.engine.advance(61 * SECOND)
    assert await views(rig) == ABSENT


async def test_renewal_updates_the_time_at_which_the_worker_was_seen(rig):
    delivery = await hold_job(rig)
    await rig.engine.advance(3 * MINUTE)
    await rig.renew(delivery)
    (record,) = await rig.workers()
    assert record.last_seen_at_ms - record.connected_at_ms == 3 * MINUTE
    assert (record.running, record.session) == (1, False)


async def test_separate_claims_of_one_worker_do_not_replace_each_other(rig):
    await claim(rig, QUEUE)
    await claim(rig, "other")
    assert await views(rig) == PRESENT
    assert await views(rig, "other") == PRESENT
    assert len(await rig.workers()) == 1


async def test_job_of_one_queue_does_not_keep_an_earlier_claim_for_another(rig):
    await claim(rig, "other")
    await hold_job(rig)
    await rig.engine.advance(2 * MINUTE)
    assert await views(rig, "other") == ABSENT


async def test_worker_that_also_has_a_session_counts_once(rig):
    await rig.working(0, "w")
    await claim(rig, QUEUE, QUEUE)
    assert await views(rig) == PRESENT


async def test_lease_of_a_closed_session_does_not_count_even_if_a_unary_call_renews_it(rig):
    await rig.add_one()
    worker = await rig.working(1)
    worker.close()
    await rig.renew(*worker.deliveries)
    assert await views(rig) == ABSENT


async def test_scheduler_reports_no_worker_only_after_the_busy_worker_has_gone(rig):
    await hold_job(rig)
    await rig.send(UpsertScheduler("s", spec(every_ms=MINUTE)))
    await rig.engine.advance(9 * MINUTE)
    assert (await rig.broker.query(GetScheduler("s"))).scheduler.health.unserved_queue == ""
    await rig.engine.advance(2 * MINUTE)
    assert (await rig.broker.query(GetScheduler("s"))).scheduler.health.unserved_queue == QUEUE


@pytest.mark.parametrize("queue_count", [1, 100_000])
def test_100_000_worker_ids_leave_a_bounded_number_of_entries(clock, queue_count):
    registry = pollers.Pollers(Leases(clock), clock)
    for number in range(100_000):
        queues = [f"q{number % queue_count}"]
        registry.claimed(Claim(WorkerIdentity(f"w{number}"), queues, 1, 0, ""))
    assert len(registry) == 20_000
    clock.advance(61 * SECOND)
    assert registry.records() == {}
    assert len(registry) == 0


async def test_many_worker_ids_displace_neither_a_busy_worker_nor_a_queues_only_one(monkeypatch):
    monkeypatch.setattr(pollers, "MAX_ENTRIES", 6)
    async with Rig() as rig:
        await hold_job(rig)
        await claim(rig, "quiet", worker_id="only")
        for number in range(30):
            await claim(rig, worker_id=f"temporary-{number}")
        listed = {record.identity.worker_id for record in await rig.workers()}
        assert len(listed) <= 7  # Sparing those two workers can delay an eviction by one claim.
        assert {"w", "only"} <= listed
