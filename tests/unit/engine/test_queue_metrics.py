"""Queue gauges and the per-minute history."""

from anvilmq_broker import metrics
from anvilmq_broker.domain.messages.queues import (
    GetQueueMetrics,
    LimitQueue,
    ListQueues,
    UpdateQueue,
)
from tests.support.bundles import QUEUE, complete, configure, fail, new_job, policy
from tests.unit.engine.rig import Rig

MINUTE = 60_000


async def history(rig, queue=QUEUE, **fields):
    return (await rig.broker.query(GetQueueMetrics(queue, **fields))).points


async def test_activity_is_reported_in_the_minute_when_it_happened(rig):
    await rig.add(*[new_job(policy=policy(max_attempts=1))] * 3)
    await rig.engine.advance(2 * MINUTE)
    first, *others = (await rig.working()).deliveries
    await rig.engine.advance(700)
    await rig.settle(fail(first), *map(complete, others))
    await rig.engine.advance(MINUTE)

    points = await history(rig)
    counts = [(point.added, point.completed, point.failed) for point in points]
    assert counts == [(3, 0, 0), (0, 0, 0), (0, 2, 1), (0, 0, 0)]
    assert 500 < points[2].run_p95_ms <= 1_000
    assert MINUTE < points[2].wait_p95_ms <= 5 * MINUTE
    assert await history(rig, start_at_ms=points[2].at_ms, end_at_ms=points[3].at_ms) == [points[2]]
    (hour,) = await history(rig, step_ms=60 * MINUTE)
    assert (hour.added, hour.completed, hour.failed) == (3, 2, 1)

    rig.clock.advance(25 * 60 * MINUTE)
    assert [point.added for point in await history(rig, start_at_ms=1)] == [0] * (24 * 60 + 1)


async def test_queue_beyond_the_label_limit_has_no_points_rather_than_zeros(monkeypatch):
    monkeypatch.setattr(metrics, "MAX_QUEUES", 1)
    async with Rig() as rig:
        await rig.add(new_job(), new_job("other"))
        assert await history(rig, "other") == []
        assert [queue.totals for queue in (await rig.broker.query(ListQueues())).queues] == [
            (1, 0, 0),
            None,
        ]


async def test_gauges_show_pauses_and_limits():
    names = ("anvilmq_queue_paused", "anvilmq_queue_rate_limited", "anvilmq_queue_max_active")
    async with Rig() as rig:
        await rig.send(configure(max_active=4))
        assert [rig.metric(name, QUEUE) for name in names] == [0, 0, 4]
        await rig.send(UpdateQueue(QUEUE, paused=True))
        await rig.send(LimitQueue(QUEUE, MINUTE))
        assert [rig.metric(name, QUEUE) for name in names] == [1, 1, 4]


async def test_series_exist_before_their_first_event():
    def series(rig):
        # The series of a job name are created when its first job starts.
        families = [family for family in rig.engine.snapshot() if "name" not in family.label_names]
        return {(family.name, *sample.labels) for family in families for sample in family.samples}

    async with Rig() as rig:
        assert {
            ("anvilmq_flows_created_total",),
            ("anvilmq_scheduler_ticks_total", "missed"),
        } <= series(rig)
        await rig.add(
            *[new_job(policy=policy(max_attempts=1))] * 3, new_job(expires_after_ms=1_000)
        )
        before = series(rig)
        worker = await rig.working(3)
        failing, succeeding, _stalling = worker.deliveries
        await rig.settle(fail(failing), complete(succeeding))
        assert series(rig) == before
        worker.close()
        await rig.engine.advance(2 * MINUTE)
        assert rig.metric("anvilmq_attempts_total", QUEUE, "stalled") == 1
        assert series(rig) == before
