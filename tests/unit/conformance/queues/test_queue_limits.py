"""Pauses, concurrency limits and rate limits, tested through the engine on each database."""

import random

import pytest

from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.attempts import Claim, Settle
from anvilmq_broker.domain.messages.flows import AddFlows
from anvilmq_broker.domain.messages.jobs import DeleteJob
from anvilmq_broker.domain.messages.maintenance import FollowClock
from anvilmq_broker.domain.messages.queues import LimitQueue, UpdateQueue
from anvilmq_broker.domain.queues.rate_limit import RateLimit
from anvilmq_broker.domain.state import WaitReason
from tests.support.bundles import (
    QUEUE,
    complete,
    configure,
    fail,
    identity,
    new_job,
    policy,
    ref,
    release,
    slots,
)
from tests.support.rules import rule
from tests.support.trees import flat, node

pytestmark = rule("4.1")

PAUSE = UpdateQueue(QUEUE, paused=True)
RESUME = UpdateQueue(QUEUE, paused=False)
HOUR = 3_600_000


def jobs(count, **fields):
    return [new_job(name=str(index), **fields) for index in range(count)]


def delivered(*workers):
    return [delivery for worker in workers for delivery in worker.deliveries]


async def test_max_active_applies_across_workers_and_can_be_changed(rig):
    await rig.send(configure(max_active=3))
    workers = [await rig.working(worker_id=name, credit=10) for name in "ab"]
    await rig.add(*jobs(10))
    first, second, third = delivered(*workers)
    assert (await rig.send(Claim(identity("c"), [QUEUE], 5))).deliveries == []

    await rig.send(configure(max_active=1))
    await rig.send(Settle([complete(first), complete(second)]))
    assert len(delivered(*workers)) == 3
    await rig.send(Settle([complete(third)]))
    assert len(delivered(*workers)) == 4
    await rig.send(configure(max_active=0))
    assert len(delivered(*workers)) == 10


@pytest.mark.parametrize(
    "finish",
    [
        lambda job: Settle([fail(job)]),
        lambda job: Settle([release(job, delay_ms=HOUR)]),
        lambda job: DeleteJob(ref(job), force=True),
    ],
    ids=["failure", "release", "removal"],
)
async def test_job_that_stops_running_frees_its_slot(rig, finish):
    await rig.send(configure(max_active=1))
    worker = await rig.working(credit=10)
    await rig.add(*jobs(3))
    await rig.send(finish(worker.deliveries[0]))
    assert [job.name for job in worker.deliveries] == ["0", "1"]


async def test_active_job_keeps_its_slot_across_a_restart_until_it_stalls(lab):
    async with lab.open() as rig:
        await rig.send(configure(max_active=1))
        await rig.add(*jobs(3, policy=policy(lease_ms=5_000, max_stalled=0)))
        await rig.working(worker_id="crashed", credit=1)
    async with lab.open() as rig:
        worker = await rig.working(credit=10)
        assert worker.deliveries == []
        await rig.engine.advance(6_500)
        assert [job.name for job in worker.deliveries] == ["1"]


async def test_rate_limit_applies_across_workers_while_delayed_jobs_fall_due(rig):
    await rig.send(configure(rate_limit=RateLimit(2, 1_000)))
    workers = [await rig.working(worker_id=name, credit=10) for name in "ab"]
    added = await rig.add(*jobs(4), new_job(name="delayed", delay_ms=100))
    start_ms = rig.clock.wall_ms()
    await rig.engine.advance(2_000)
    assert [(await rig.job(job)).started_at_ms - start_ms for job in added] == [
        0,
        0,
        1_000,
        1_000,
        2_000,
    ]
    assert [(job.attempt, job.starts) for job in delivered(*workers)] == [(1, 1)] * 5


async def test_job_released_for_a_rate_limit_keeps_its_place_and_attempt(rig):
    await rig.add(*jobs(4, priority=7))
    worker = await rig.working(credit=1)
    await rig.send(LimitQueue(QUEUE, 2_000))
    await rig.send(Settle([release(worker.deliveries[0])]))
    worker.credit(10)
    await rig.engine.advance(1_999)
    assert len(worker.deliveries) == 1
    await rig.engine.advance(1)
    assert [(job.name, job.attempt) for job in worker.deliveries[1:]] == [
        (name, 1) for name in "0123"
    ]


@rule("1.11")
async def test_pause_holds_new_due_and_parent_jobs_across_a_restart(lab):
    async with lab.open() as rig:
        worker = await rig.working(credit=10)
        await rig.send(AddFlows([flat(node("parent", node("child")))]))
        await rig.send(PAUSE)
        await rig.send(Settle([complete(worker.deliveries[0])]))
        await rig.add(
            new_job(name="new"), new_job(name="keyed", key="k"), new_job(name="due", delay_ms=10)
        )
        await rig.send(AddFlows([flat(node("leaf"))]))
        await rig.engine.advance(1_000)
        assert len(worker.deliveries) == 1
    async with lab.open() as rig:
        worker = await rig.working(credit=10)
        assert worker.deliveries == []
        await rig.send(RESUME)
        assert {job.name for job in worker.deliveries} == {"parent", "new", "keyed", "leaf", "due"}


async def test_random_changes_neither_exceed_the_limit_nor_leave_a_slot_unused(lab):
    rng = random.Random(1)
    async with lab.open() as rig:
        worker = await rig.working(credit=1_000)
        active, seen, waiting, limit, paused = [], 0, 0, 0, False
        for step in range(150):
            match rng.choice(["add", "finish", "finish", "limit", "pause"]):
                case "add":
                    waiting += len(await rig.add(new_job(), new_job(group_id=str(step))))
                case "finish" if active:
                    await rig.settle(complete(active.pop(rng.randrange(len(active)))))
                case "limit":
                    await rig.send(configure(max_active=(limit := rng.randrange(1, 5))))
                case "pause":
                    await rig.send(PAUSE if (paused := rng.random() < 0.3) else RESUME)
            free = 0 if paused else max(0, limit - len(active)) if limit else waiting
            started = worker.deliveries[seen:]
            assert len(started) == min(free, waiting), step
            active, seen, waiting = active + started, seen + len(started), waiting - len(started)


RESTRICTIONS = pytest.mark.parametrize(
    ("restriction", "reason"),
    [
        (PAUSE, WaitReason.QUEUE_PAUSED),
        (configure(max_active=1), WaitReason.CONCURRENCY),
        (configure(rate_limit=RateLimit(1, HOUR)), WaitReason.RATE_LIMITED),
        (LimitQueue(QUEUE, HOUR), WaitReason.RATE_LIMITED),
    ],
)


@RESTRICTIONS
async def test_restricted_queue_is_not_polled_and_does_not_block_other_queues(
    rig, monkeypatch, restriction, reason
):
    *_, last = await rig.add(*jobs(3, policy=policy(lease_ms=HOUR)))
    await rig.send(restriction)
    worker = await rig.working(2, "worker", QUEUE, "other")
    assert (await rig.job(last)).wait.reason == reason
    await rig.engine.advance(15_000)
    with monkeypatch.context() as patch:
        calls = []
        patch.setattr(rig.store.database, "run", lambda *arguments: calls.append(arguments))
        await rig.engine.advance(120_000)
        assert calls == []
    await rig.add(new_job("other"))
    assert worker.deliveries[-1].queue == "other"


@RESTRICTIONS
def test_restriction_survives_a_restart(store, restriction, reason):
    *_, last, delayed = store.add(*jobs(3), new_job(delay_ms=HOUR))
    store.send(restriction)
    store.claim(3)
    store.reopen()
    assert store.claim(3) == []
    assert (store.job(last).wait.reason, store.job(delayed).wait.reason) == (
        reason,
        WaitReason.DELAY,
    )


def test_pause_applies_to_later_commands_in_its_batch(store):
    *_, claimed = store.batch(PAUSE, AddJobs(jobs(2)), Claim(identity(), [QUEUE], 2), idle=slots(2))
    assert claimed.outcome.deliveries == []
    assert store.store.counts() == {(QUEUE, 1): 2}


def test_changed_rate_limit_counts_the_earlier_starts(store):
    store.add(*jobs(10))
    for limit, expected in ((2, 2), (2, 0), (3, 1)):
        store.send(configure(rate_limit=RateLimit(limit, HOUR)))
        assert len(store.claim(10)) == expected


def test_rolled_back_claim_spends_no_tokens(store):
    store.send(configure(rate_limit=RateLimit(2, HOUR)))
    store.add(*jobs(5))
    batch = store.store.begin(store.now_ms)
    assert len(batch.claim(QUEUE, slots(5))) == 2
    batch.rollback()
    assert len(store.claim(5)) == 2


@pytest.mark.parametrize(
    "limit", [configure(rate_limit=RateLimit(1, 5_000)), LimitQueue(QUEUE, 5_000)]
)
def test_setting_the_clock_back_does_not_extend_a_rate_limit(store, limit):
    store.add(*jobs(2))
    store.send(limit)
    store.claim(2)
    store.clock.set_wall(store.now_ms - HOUR)
    store.send(FollowClock(HOUR))
    assert store.next_ready_at() == store.now_ms + 5_000


@pytest.mark.parametrize("no_handler", [True, False])
@pytest.mark.parametrize(
    ("limit", "starts"),
    [
        ({"rate_limit": RateLimit(2, HOUR)}, 2),
        ({"group_rate_limit": RateLimit(2, HOUR), "group_concurrency": 5}, 2),
    ],
    ids=["queue", "group"],
)
async def test_only_a_job_without_a_handler_gives_its_start_back(rig, limit, starts, no_handler):
    await rig.send(configure(**limit))
    worker = await rig.working(credit=10)
    await rig.add(*jobs(6, group_id="g" if "group_concurrency" in limit else ""))
    handed_back = Settle([release(worker.deliveries[0], no_handler=no_handler)])
    for _ in range(2):  # A repeated settlement must not give it back again.
        await rig.send(handed_back)
        assert len(worker.deliveries) == (starts + 1 if no_handler else starts)


@rule("4.2")
def test_doubled_rate_limit_allows_the_starts_of_a_refilling_burst(store):
    store.send(configure(rate_limit=RateLimit(40, 10_000)))
    store.add(*jobs(45))
    assert len(store.claim(45)) == 40
