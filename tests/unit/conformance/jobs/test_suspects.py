"""Jobs that stalled together are retried on separate workers."""

import pytest

from anvilmq_broker.domain.messages.admin import UpdateJob
from anvilmq_broker.domain.messages.attempts import LeaseOptions
from anvilmq_broker.domain.queues.rate_limit import RateLimit
from anvilmq_broker.domain.state import State
from anvilmq_broker.engine.workers.last_starts import RESERVE_MS
from anvilmq_broker.store.handlers.running import claims
from anvilmq_broker.store.handlers.running.suspects import RECHECK_MS
from anvilmq_broker.store.protocol import Slot
from tests.support.bundles import QUEUE, complete, configure, new_job, policy, ref, slots
from tests.support.rules import rule


def stall_together(store, count, times=2, queue=QUEUE):
    store.add(*[new_job(queue)] * count)
    for _ in range(times):
        deliveries = store.claim(count, queue)
        assert len(deliveries) == count
        for delivery in deliveries:
            store.stall(delivery)


@rule("1.14")
@pytest.mark.parametrize("max_stalled", [1, 2, 3])
def test_only_the_job_that_kills_its_worker_fails(store, max_stalled):
    jobs = store.add(*[new_job(policy=policy(max_stalled=max_stalled))] * 30)
    killer = jobs[3]
    while deliveries := store.claim(8):
        crashed = killer in map(ref, deliveries)
        for delivery in deliveries:
            store.stall(delivery) if crashed else store.settle_one(complete(delivery))
    assert [job for job in jobs if store.state(job) is not State.COMPLETED] == [killer]
    assert store.state(killer) is State.FAILED


@rule("1.14")
def test_waiting_suspects_do_not_block_other_jobs(store):
    stall_together(store, 3)
    fresh = store.add(new_job(), new_job(priority=5))
    suspect, *others = store.claim(8)
    assert (suspect.stalled, list(map(ref, others))) == (2, fresh)


def test_the_limit_spans_queues_and_survives_a_restart(store):
    stall_together(store, 1)
    stall_together(store, 1, queue="other")
    running = store.start()
    store.reopen()
    assert store.claim(8, "other") == []
    store.settle_one(complete(running))
    assert len(store.claim(8, "other")) == 1


def test_suspects_spread_over_workers_and_the_rest_is_rechecked_later(store):
    stall_together(store, 3)
    batch = store.store.begin(store.now_ms)
    started = batch.claim(QUEUE, [*slots(4, "a"), *slots(4, "b")])
    assert [item.slot.worker_id for item in started] == ["a", "b"]
    assert batch.next_ready_at(QUEUE) == store.now_ms + RECHECK_MS
    batch.commit()


@rule("1.14")
@pytest.mark.parametrize(("max_stalled", "expected"), [(99, 1), (100, 3)])
def test_worker_with_the_highest_stall_limit_receives_suspects_together(
    store, max_stalled, expected
):
    stall_together(store, 3)
    batch = store.store.begin(store.now_ms)
    started = batch.claim(QUEUE, [Slot("runner", leases=LeaseOptions(max_stalled=max_stalled))] * 4)
    batch.commit()
    assert len(started) == expected


def test_jobs_that_reach_the_front_after_suspects_were_skipped_still_start(store):
    moved = store.add_one(priority=5, lifo=True)
    stall_together(store, 3)
    store.start()
    fresh = store.add_one()
    assert ref(store.start()) == fresh
    urgent = store.add_one(lifo=True)
    assert ref(store.start()) == urgent
    store.send(UpdateJob(moved, priority=0))
    assert list(map(ref, store.claim(8))) == [moved]


async def run_fleet(rig, poison, count):
    """Replace each of two workers whenever it dies of a poison job, until no job is left. Healthy
    jobs take longer.
    """
    workers, seen = [], set()
    for generation in range(2_000):
        if not any(
            jobs for (_, state), jobs in rig.store.counts().items() if state < State.COMPLETED
        ):
            return
        while len(workers) < count:
            workers.append(await rig.working(10, f"worker-{generation}-{len(workers)}"))
        for worker in list(workers):
            running = [one for one in worker.deliveries if one.token not in seen]
            if any(ref(one) in poison for one in running):
                worker.close()
                workers.remove(worker)
            elif running:
                seen.update(one.token for one in running)
                await rig.settle(*map(complete, running))
                worker.credit(len(running))
        await rig.engine.advance(500)
    raise AssertionError("the jobs never finish")


@rule("1.14")
@pytest.mark.parametrize("count", [1, 2])
async def test_several_jobs_that_kill_their_workers_fail_no_healthy_job(rig, count):
    jobs = await rig.add(*[new_job(policy=policy(lease_ms=1_000))] * 80)
    poison = jobs[3::10]
    await run_fleet(rig, poison, count)
    assert [job for job in jobs if await rig.state(job) is State.FAILED] == poison


async def suspect_on_its_last_start(rig, worker):
    """Queue a job that has stalled three times, while the worker is running another one."""
    await rig.add_one(name="running", policy=policy(lease_ms=3_600_000))
    suspect = await rig.add_one(name="suspect", delay_ms=1, policy=policy(lease_ms=3_600_000))
    rig.store.database.execute(
        f"UPDATE jobs SET stalled = 3, starts = 3 WHERE id = {suspect.number}"
    )
    await rig.engine.advance(1)
    await rig.add_one(name="later")
    assert names(worker) == ["running"]


def names(worker):
    return [delivery.name for delivery in worker.deliveries]


@rule("1.14")
async def test_last_start_waits_for_the_running_jobs_and_runs_alone(rig, worker):
    await suspect_on_its_last_start(rig, worker)
    await rig.settle(complete(worker.deliveries[0]))
    await rig.engine.advance(RESERVE_MS - 1)
    assert names(worker) == ["running", "suspect"]
    await rig.settle(complete(worker.deliveries[1]))
    assert names(worker) == ["running", "suspect", "later"]


@rule("1.14")
async def test_long_jobs_do_not_keep_a_worker_reserved(rig, worker):
    await suspect_on_its_last_start(rig, worker)
    await rig.engine.advance(RESERVE_MS)
    assert names(worker) == ["running", "suspect"]
    await rig.engine.advance(RESERVE_MS)
    assert names(worker) == ["running", "suspect", "later"]


@rule("1.14")
async def test_last_start_takes_the_next_free_slot_if_the_reserved_worker_stays_full(rig):
    long = policy(lease_ms=3_600_000)
    suspect, *_ = await rig.add(new_job(name="suspect", policy=long), *[new_job(policy=long)] * 3)
    rig.store.database.execute(
        f"UPDATE jobs SET stalled = 3, starts = 3 WHERE id = {suspect.number}"
    )
    worker = await rig.working(credit=1)
    await rig.engine.advance(RESERVE_MS)
    worker.credit(1)
    await rig.engine.advance(RECHECK_MS)
    assert [name == "suspect" for name in names(worker)] == [False, True]


@rule("1.14")
async def test_another_worker_is_reserved_if_the_first_one_leaves(rig):
    first = await rig.working()
    await suspect_on_its_last_start(rig, first)
    first.close()
    second = await rig.working(10, "second")
    await rig.settle(*map(complete, second.deliveries))
    await rig.engine.advance(RECHECK_MS)
    assert names(second) == ["later", "suspect"]


@rule("1.14")
async def test_backlog_under_a_rate_limit_does_not_starve_a_last_start(rig):
    await rig.send(configure(rate_limit=RateLimit(1, 5_000)))
    suspect, *_ = await rig.add(new_job(name="suspect"), *[new_job()] * 3)
    rig.store.database.execute(
        f"UPDATE jobs SET stalled = 3, starts = 3 WHERE id = {suspect.number}"
    )
    worker = await rig.working()
    await rig.settle(complete(worker.deliveries[0]))
    await rig.engine.advance(5_000)
    assert [name == "suspect" for name in names(worker)] == [False, True]


@rule("1.14")
def test_claim_ends_after_the_last_job_that_overtakes_a_suspect(store, monkeypatch):
    stall_together(store, 2)
    fresh = store.add(new_job(priority=5), new_job(priority=5))
    monkeypatch.setattr(claims, "_PAGE_SIZE", 2)
    _, *others = store.claim(8)
    assert list(map(ref, others)) == fresh
