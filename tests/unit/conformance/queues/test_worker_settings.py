"""Rate limits, and the settings that last as long as a worker's session."""

import asyncio
import random

import pytest

from anvilmq_broker.domain.state import FinishReason, State, WaitReason
from anvilmq_proto.v1 import worker_service_pb2 as pb
from tests.support.faulty_transport import run_until_idle
from tests.support.rules import rule
from tests.unit.gateway.samples import node, spec
from tests.unit.gateway.work_stream import Frame, Work, opening


def worker(api, worker_id="w", resume=(), **settings):
    pools = [pb.Pool(id=1, queues=["q"], **settings)]
    return Work(api, opening(worker={"worker_id": worker_id}, pools=pools, resume=resume))


async def take(work):
    work.wire.send(Frame(credits=[pb.Credit(pool=1, jobs=1)]))
    return (await work.wire.receive()).deliveries[0]


@rule("4.2")
@pytest.mark.parametrize("strict", [True, False])
async def test_limit_is_never_exceeded_in_any_window(api, strict):
    limit = {"max": 10, "window_ms": 1_000, "strict": strict}
    await api.call("UpdateQueue", queue="q", config={"rate_limit": limit})
    await api.add(200)
    rng, starts, began = random.Random(1), [], api.clock.wall_ms()
    for step in range(150):
        starts += [api.clock.wall_ms()] * len(await api.claim(rng.randint(1, 6)))
        await api.engine.advance(rng.choice([1, 3, 9, 40, 150]))
        if step % 40 == 0:
            await api.restart()
    assert all(
        later - earlier >= 1_000 for earlier, later in zip(starts, starts[10:], strict=False)
    )
    assert len(starts) >= 10 * ((api.clock.wall_ms() - began) // 1_150)


@rule("4.2")
async def test_limit_reports_when_it_ends_and_follows_the_clock(api):
    await api.call(
        "UpdateQueue",
        queue="q",
        config={"rate_limit": {"max": 2, "window_ms": 5_000}},
    )
    *_, last = await api.add(3)
    assert len(await api.claim(3)) == 2
    wait = (await api.job(last)).wait
    assert (wait.reason, wait.until_at_ms) == (WaitReason.RATE_LIMITED, api.clock.wall_ms() + 5_000)
    api.clock.set_wall(api.clock.wall_ms() - 3_600_000)
    assert await api.claim() == []
    await api.engine.advance(5_000)
    assert len(await api.claim()) == 1


@rule("4.2")
async def test_limit_counts_the_starts_under_the_previous_limit(api):
    async def set_limit(starts, minutes):
        limit = {"max": starts, "window_ms": minutes * 60_000}
        await api.call("UpdateQueue", queue="q", config={"rate_limit": limit})

    await set_limit(12, 10)
    await api.add(40)
    assert len(await api.claim(20)) == 12
    await set_limit(6, 20)
    await api.restart()
    assert await api.claim(20) == []
    await api.engine.advance(30_000)
    await set_limit(15, 20)
    assert len(await api.claim(20)) == 3
    await set_limit(16, 10)
    assert len(await api.claim(20)) == 1


@rule("4.3")
async def test_worker_limit_counts_the_starts_under_the_limit_of_the_previous_worker(api):
    await api.add(9)
    async with worker(api, rate_limit={"max": 4, "window_ms": 10_000}):
        assert len(await api.claim(9)) == 4
    async with worker(api, "upgraded", rate_limit={"max": 5, "window_ms": 20_000}):
        assert len(await api.claim(9)) == 1


@rule("4.2")
async def test_limit_delivers_only_to_free_slots(api):
    async with worker(api) as work:
        work.wire.send(Frame(credits=[pb.Credit(pool=1, jobs=9, prefetch=7)]))
        await run_until_idle()
        await api.call(
            "UpdateQueue",
            queue="q",
            config={"rate_limit": {"max": 8, "window_ms": 5_000}},
        )
        await api.add(8)
        assert len((await work.wire.receive()).deliveries) == 2
        work.wire.send(Frame(credits=[pb.Credit(pool=1, jobs=0, prefetch=6)]))
        assert len((await work.wire.receive()).deliveries) == 1
        await api.call("UpdateQueue", queue="q", config={"rate_limit": {"max": 0}})
        work.wire.send(Frame(credits=[pb.Credit(pool=1, jobs=0, prefetch=6)]))
        assert len((await work.wire.receive()).deliveries) == 5


@rule("4.2")
@pytest.mark.parametrize("strict", [True, False])
async def test_group_limit_is_never_exceeded_in_any_window(api, strict):
    limit = {"max": 4, "window_ms": 1_000, "strict": strict}
    config = {"group_rate_limit": limit, "group_concurrency": 9}
    await api.call("UpdateQueue", queue="q", config=config)
    await api.add(9, group_id="g")
    starts = []
    for elapsed_ms in range(0, 1_001, 50):
        starts += [elapsed_ms] * len(await api.claim(9))
        await api.engine.advance(50)
    assert starts == [0, 0, 0, 0, 1_000, 1_000, 1_000, 1_000]


@rule("4.3")
async def test_worker_limit_covers_the_queue_until_its_last_session_ends(api):
    limit = {"max": 2, "window_ms": 10_000}
    async with worker(api, rate_limit=limit) as work:
        work.wire.send(Frame(credits=[pb.Credit(pool=1, jobs=9)]))
        await run_until_idle()
        await api.add(9)
        assert len((await work.wire.receive()).deliveries) == 2
        assert await api.claim() == []
        assert (
            await api.call("GetQueue", queue="q")
        ).queue.rate_limited_until_at_ms == api.clock.wall_ms() + 10_000
    await api.restart()
    async with worker(api, "restarted", rate_limit=limit):
        assert await api.claim() == []
        await api.call("RateLimitFor", queue="q", reset_worker_limits=True)
        assert len(await api.claim(9)) == 2
        waiting = asyncio.ensure_future(
            api.call(
                "ClaimJobs", worker={"worker_id": "other"}, queues=["q"], max_jobs=9, wait_ms=5_000
            )
        )
        await run_until_idle()
    assert len((await waiting).deliveries) == 5


@rule("1.19")
async def test_worker_lease_and_stall_limit_apply_to_jobs_with_the_defaults(api):
    plain, own = *await api.add(), *await api.add(policy={"lease_ms": 3_000, "max_stalled": 1})
    async with worker(api, lease_ms=2_000, max_stalled=0) as work:
        assert [(await take(work)).lease_ms for _ in range(2)] == [2_000, 3_000]
    await api.engine.advance(2_200)
    assert await api.states([plain, own]) == [State.FAILED, State.ACTIVE]
    await api.engine.advance(1_000)
    assert await api.states([own]) == [State.WAITING]
    await api.call("RetryJob", job_id=plain)
    assert {delivery.lease_ms for delivery in await api.claim(2)} == {30_000, 3_000}


@rule("1.19")
async def test_resumed_lease_gets_the_worker_duration_after_a_restart(api):
    await api.add()
    async with worker(api, lease_ms=600_000) as work:
        delivery = await take(work)
    await api.restart()
    resume = [{"job_id": delivery.job_id, "lease_token": delivery.lease_token}]
    async with worker(api, resume=resume, lease_ms=600_000):
        await api.engine.advance(500_000)
        assert await api.states([delivery.job_id]) == [State.ACTIVE]


@rule("1.19")
async def test_longer_lease_of_a_worker_survives_a_restart_for_one_attempt(api):
    (plain,) = await api.add()
    (own,) = await api.add(policy={"lease_ms": 40_000})
    async with worker(api, lease_ms=600_000) as work:
        await take(work)
        await take(work)
    await api.restart()
    await api.engine.advance(590_000)
    assert await api.states([plain, own]) == [State.ACTIVE, State.WAITING]
    await api.engine.advance(11_000)
    assert await api.states([plain]) == [State.WAITING]

    assert len(await api.claim(2)) == 2
    await api.restart()
    await api.engine.advance(31_000)
    assert await api.states([plain]) == [State.WAITING]


async def test_claim_can_set_the_lease(api):
    claim = {
        "worker": {"worker_id": "w"},
        "queues": ["q"],
        "max_jobs": 1,
        "lease_ms": 5_000,
        "wait_ms": 1_000,
    }
    waiting = asyncio.ensure_future(api.call("ClaimJobs", **claim))
    await run_until_idle()
    await api.add(2)
    responses = [await waiting, await api.call("ClaimJobs", **claim)]
    assert [response.deliveries[0].lease_ms for response in responses] == [5_000, 5_000]
    assert (await api.rejection("ClaimJobs", **claim | {"lease_ms": 5})).field == "lease_ms"


async def received(work):
    """Return the frames that the broker has sent before it responds to a ping."""
    await run_until_idle()
    work.wire.send(Frame(ping={"at_ms": 1}))
    frames = []
    while not (frame := await work.wire.receive()).HasField("pong"):
        frames.append(frame)
    return frames


@rule("1.20")
async def test_one_worker_is_notified_of_each_failure_that_no_worker_reported(api):
    async with (
        worker(api, "a", report_failures=True) as first,
        worker(api, "b", report_failures=True) as second,
        worker(api, "c") as silent,
    ):
        await api.start_jobs(
            data=b'"stalls"', policy={"lease_ms": 1_000, "max_stalled": 0, "keep_failed": 0}
        )
        await api.start_jobs(
            data=b'"slow"', policy={"attempt_timeout_ms": 1_000, "max_attempts": 1}
        )
        await api.call("AddFlow", root=node(node(on_failure=2), job=spec(data=b'"parent"')))
        await api.settle(*await api.claim(), "FAIL", non_retryable=True)
        (requeued,) = await api.start_jobs(policy={"lease_ms": 1_000})
        await api.engine.advance(1_200)
        frames = await received(first) + await received(second)
        assert await received(silent) == []
    assert sorted((job.data, job.finish_reason) for frame in frames for job in frame.failures) == [
        (b'"parent"', FinishReason.CHILD_FAILED),
        (b'"slow"', FinishReason.ATTEMPT_TIMEOUT),
        (b'"stalls"', FinishReason.STALLED),
    ]
    assert [job.job_id for frame in frames for job in frame.stalls] == [requeued.job_id]


@rule("1.20")
async def test_failure_waits_for_a_worker_to_connect(api):
    failed, retried = await api.start_jobs(2, policy={"lease_ms": 1_000, "max_stalled": 0})
    await api.engine.advance(1_200)
    await api.call("RetryJob", job_id=retried.job_id)
    for expected in ([failed.job_id], []):
        async with worker(api, report_failures=True) as work:
            assert [
                job.job_id for frame in await received(work) for job in frame.failures
            ] == expected
