"""A worker's queues take turns, also if one of them has a backlog."""

import random

import pytest

from anvilmq_broker.domain.messages.attempts import Claim
from anvilmq_broker.domain.messages.queues import UpdateQueue
from tests.support import bundles
from tests.support.rules import rule
from tests.unit.engine.rig import Rig

pytestmark = rule("1.3")


def backlog(queue="bulk", count=50):
    return [bundles.new_job(queue) for _ in range(count)]


async def run_next(rig, worker):
    """Complete the latest job of a worker with one slot, and return the queue of its next job."""
    await rig.settle(bundles.complete(worker.deliveries[-1]))
    worker.credit(1)
    await rig.engine.settle()
    return worker.deliveries[-1].queue


async def test_new_job_goes_before_a_backlog_that_survived_a_restart():
    async with Rig() as earlier:
        await earlier.add(*backlog())
    async with Rig(earlier.store) as rig:
        worker = await rig.working(1, "w", "bulk", "mail")
        await rig.add_one(queue="mail")
        assert await run_next(rig, worker) == "mail"


async def test_new_job_goes_before_a_backlog_whose_queue_was_resumed(rig):
    await rig.send(UpdateQueue("bulk", paused=True))
    await rig.add(*backlog())
    await rig.send(UpdateQueue("bulk", paused=False))
    worker = await rig.working(1, "w", "bulk", "mail")
    await rig.add_one(queue="mail")
    assert await run_next(rig, worker) == "mail"


@pytest.mark.parametrize("seed", range(10))
async def test_waiting_queue_is_served_after_at_most_one_job_from_each_other_queue(rig, seed):
    rng = random.Random(seed)
    backlogs = ["bulk", "reports"]
    for queue in backlogs:
        await rig.add(*backlog(queue))
    worker = await rig.working(1, "w", *backlogs, "mail")
    for _ in range(12):
        queue = rng.choice(backlogs)
        match rng.choice(["add", "add_first", "configure", "wait"]):
            case "add":
                await rig.add_one(queue=queue)
            case "add_first":
                await rig.add_one(queue=queue, lifo=True)
            case "configure":
                await rig.send(bundles.configure(queue, max_active=rng.randint(2, 9)))
            case "wait":
                await rig.engine.advance(1_000)
        await rig.add_one(queue="mail")
        served = [await run_next(rig, worker) for _ in range(3)]
        assert sorted(served) == ["bulk", "mail", "reports"]


async def claim(rig, *queues, max_jobs=1):
    claimed = await rig.send(Claim(bundles.identity(), list(queues), max_jobs))
    return [delivery.queue for delivery in claimed.deliveries]


async def test_claims_take_from_their_queues_in_turn(rig):
    await rig.add(*backlog("bulk"), *backlog("mail", 2))
    served = [await claim(rig, "bulk", "mail") for _ in range(6)]
    assert served == [["bulk"], ["mail"], ["bulk"], ["mail"], ["bulk"], ["bulk"]]


async def test_claim_is_filled_from_the_next_queue(rig):
    await rig.add(*backlog("bulk"), *backlog("mail", 1))
    assert await claim(rig, "bulk", "mail", max_jobs=2) == ["bulk", "bulk"]
    assert await claim(rig, "bulk", "mail", max_jobs=2) == ["mail", "bulk"]


async def test_claims_of_other_workers_count_as_turns(rig):
    await rig.add(*backlog("mail"), *backlog("bulk", 2))
    served = []
    for _ in range(3):
        await claim(rig, "mail")
        served += await claim(rig, "mail", "bulk")
    assert served == ["bulk", "bulk", "mail"]


async def test_separate_claims_give_queues_precedence(rig):
    await rig.add(*backlog("high", 2), *backlog("middle", 2), *backlog("low"))
    served = []
    for _ in range(5):
        served += (
            await claim(rig, "high")
            or await claim(rig, "middle")
            or await claim(rig, "high", "middle", "low")
        )
    assert served == ["high", "high", "middle", "middle", "low"]
