"""Groups with worker sessions and timers, tested through the engine."""

import random
from unittest import mock

from anvilmq_broker.domain.messages.groups import PauseGroup, ResumeGroup
from anvilmq_broker.domain.messages.jobs import DeleteJob
from anvilmq_broker.domain.messages.schedulers import SchedulerSpec, UpsertScheduler
from tests.support.bundles import QUEUE, complete, policy, ref
from tests.support.rules import rule
from tests.unit.conformance.grouping import member, members, names


@rule("3.1")
@rule("3.7")
async def test_15_workers_run_3_groups_in_order(lab):
    rng, finished = random.Random(0), {}
    async with lab.open() as rig:
        workers = [await rig.working(100, f"worker-{n}") for n in range(15)]
        added = await rig.add(*members("a b c " * 100))
        while running := [
            job for worker in workers for job in worker.deliveries if job.token not in finished
        ]:
            assert len({job.group_id for job in running}) == len(running)
            done = rng.sample(running, rng.randint(1, len(running)))
            finished |= {job.token: job for job in done}
            await rig.settle(*map(complete, done))
    for index, group_id in enumerate("abc"):
        assert [ref(job) for job in finished.values() if job.group_id == group_id] == added[
            index::3
        ]


@rule("3.6")
async def test_group_moves_to_another_worker_after_a_crash(rig):
    crashed = await rig.working()
    await rig.add(*members("a1 a2"))
    crashed.close()
    survivor = await rig.working(10, "survivor")
    assert survivor.deliveries == []
    await rig.engine.advance(31_000)
    await rig.settle(*map(complete, survivor.deliveries))
    assert names(survivor.deliveries) == "a1 a2"


@rule("3.4")
async def test_blocked_groups_run_no_statements_until_they_are_unblocked(rig, worker):
    await rig.broker.submit(PauseGroup(QUEUE, "b"))
    active, *_ = await rig.add(
        member("a1", policy=policy(lease_ms=600_000)),
        *members("a2 b1"),
        member("c1", delay_ms=301_000),
        member("c2"),
    )
    # Let the retention check that follows a write run first.
    await rig.engine.advance(100_000)
    database, spy = rig.store.database, mock.Mock()
    with mock.patch.multiple(
        database, begin=spy, run=spy, run_each=spy, run_rows=spy, run_pairs=spy
    ):
        await rig.engine.advance(200_000)
    assert [
        rig.metric("anvilmq_groups", QUEUE, state) for state in ("busy", "paused", "delayed")
    ] == [1, 1, 1]
    spy.assert_not_called()
    await rig.engine.advance(1_000)
    for command in (ResumeGroup(QUEUE, "b"), DeleteJob(active, force=True)):
        await rig.broker.submit(command)
        await rig.engine.settle()
    assert names(worker.deliveries) == "a1 c1 b1 a2"


@rule("3.1")
async def test_runs_of_a_100_ms_scheduler_wait_for_each_other(rig):
    worker, start = await rig.working(20), rig.clock.wall_ms()
    await rig.broker.submit(UpsertScheduler("fast", SchedulerSpec(every_ms=100, job=member("a"))))
    await rig.engine.advance(1_000)
    for step in range(1, 11):
        assert len(worker.deliveries) == step
        assert worker.deliveries[-1].tick_at_ms == start + 100 * step
        await rig.settle(complete(worker.deliveries[-1]))
