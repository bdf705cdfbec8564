"""Demand counts the jobs that workers could run now."""

import random

import pytest

from anvilmq_broker.domain.messages import groups
from anvilmq_broker.domain.messages.demand import Demand, GetDemand
from anvilmq_broker.domain.messages.queues import LimitQueue, UpdateQueue
from anvilmq_broker.domain.queues.rate_limit import RateLimit
from anvilmq_broker.store.queries import demand_queries
from tests.support.bundles import QUEUE, complete, configure, new_job
from tests.unit.engine.rig import Rig


async def demand(rig):
    return await rig.broker.query(GetDemand(QUEUE))


@pytest.mark.parametrize("seed", range(10))
async def test_runnable_is_what_a_new_worker_receives(open_store, seed):
    rng = random.Random(seed)
    async with Rig(open_store()) as rig:
        await rig.send(
            configure(group_concurrency=rng.choice([1, 3]), max_active=rng.choice([0, 0, 6]))
        )
        for _ in range(50):
            group = rng.choice(["", "", "plain", "wide", "paused", "limited"])
            priority = 0 if group else rng.randrange(3)
            await rig.add_one(
                group_id=group, priority=priority, delay_ms=rng.choice([0, 0, 0, 500, 60_000])
            )
        await rig.send(groups.UpdateGroup(QUEUE, "wide", concurrency=5))
        await rig.send(groups.UpdateGroup(QUEUE, "limited", rate_limit=RateLimit(2, 60_000)))
        await rig.send(groups.PauseGroup(QUEUE, "paused"))
        busy = await rig.working(3, "busy")
        await rig.engine.advance(1_000)

        before = await demand(rig)
        added = await rig.working(100, "added")
        assert before == Demand(len(added.deliveries), len(busy.deliveries))
        assert await demand(rig) == Demand(0, before.runnable + before.active)


@pytest.mark.parametrize("pause", [UpdateQueue(QUEUE, paused=True), LimitQueue(QUEUE, 60_000)])
async def test_paused_queue_counts_only_its_active_jobs(open_store, pause):
    async with Rig(open_store()) as rig:
        await rig.add(*[new_job()] * 3)
        await rig.working(1)
        await rig.send(pause)
        assert await demand(rig) == Demand(0, 1)


async def test_backlog_behind_a_rate_limit_keeps_one_worker(open_store):
    async with Rig(open_store()) as rig:
        await rig.send(configure(rate_limit=RateLimit(2, 60_000)))
        await rig.add(*[new_job()] * 10)
        assert await demand(rig) == Demand(2, 0)
        await rig.settle(*map(complete, (await rig.working()).deliveries))
        assert await demand(rig) == Demand(1, 0)


@pytest.mark.parametrize("group", ["", "wide"])
async def test_counting_stops_at_the_limit(open_store, monkeypatch, group):
    monkeypatch.setattr(demand_queries, "MAX_RUNNABLE", 4)
    async with Rig(open_store()) as rig:
        await rig.send(configure(group_concurrency=8))
        await rig.add(*[new_job(group_id=group)] * 10)
        assert await demand(rig) == Demand(4, 0)
