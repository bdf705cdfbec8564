"""A worker gets time to report its result after any period when it could not reach the engine."""

import pytest

from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.state import FinishReason, State
from anvilmq_broker.engine.workers.gateway_probes import MAX_SILENCE_MS, GatewayProbes
from anvilmq_broker.ipc import link
from anvilmq_broker.store.memory import MemoryStore
from tests.support import bundles
from tests.support.clock import START_MS
from tests.support.rng import SeededRandom
from tests.support.rules import rule
from tests.unit.engine.loop_harness import LoopHarness
from tests.unit.engine.rig import Rig

DAY_MS = 86_400_000


async def start_job(rig, timeout_ms=6_000, **policy):
    worker = await rig.working(credit=1)
    ref = await rig.add_one(
        policy=bundles.policy(attempt_timeout_ms=timeout_ms, max_attempts=1, **policy)
    )
    return worker, ref


def start_job_in_loop(harness, timeout_ms):
    harness.worker(1)
    policy = bundles.policy(attempt_timeout_ms=timeout_ms, max_attempts=1)
    harness.send(AddJobs([bundles.new_job(policy=policy)]), 1)
    harness.engine.step()


def restart(store, after_ms):
    rig = Rig(store)
    rig.clock.set_wall(START_MS + after_ms)
    return rig


async def assert_completes(rig, worker, ref):
    assert (await rig.settle(bundles.complete(worker.deliveries[0]))).rejected == []
    assert await rig.state(ref) is State.COMPLETED


@rule("1.5")
@pytest.mark.parametrize("lease_ms", [1_000, 30_000])
async def test_result_is_accepted_after_a_long_restart_and_the_longest_reconnect_backoff(lease_ms):
    store = MemoryStore(rng=SeededRandom())
    async with Rig(store) as rig:
        worker, ref = await start_job(rig, lease_ms=lease_ms)
    async with restart(store, 600_000) as rig:
        await rig.engine.advance(20_000)
        await assert_completes(rig, worker, ref)


@rule("1.5")
async def test_forward_clock_step_before_a_restart_does_not_shorten_the_timeout():
    store = MemoryStore(rng=SeededRandom())
    async with Rig(store) as rig:
        worker, ref = await start_job(rig, timeout_ms=100_000, lease_ms=200_000)
        rig.clock.set_wall(START_MS + DAY_MS)
        await rig.add_one(queue="other")
    async with restart(store, DAY_MS) as rig:
        await rig.engine.advance(99_000)
        await assert_completes(rig, worker, ref)


@rule("1.5")
@pytest.mark.parametrize("lost", ["session", "one gateway", "every gateway"])
async def test_result_is_accepted_when_the_connection_was_lost_just_before_the_timeout(rig, lost):
    other = await rig.engine.connect()
    worker, ref = await start_job(rig)
    await rig.engine.advance(5_999)
    if lost == "session":
        worker.close()
    else:
        await rig.broker.close()
    if lost == "every gateway":
        await other.close()
        await rig.engine.advance(600_000)
    rig.broker = await rig.engine.connect()
    await rig.engine.advance(3_000)
    await assert_completes(rig, worker, ref)


@rule("1.5")
@pytest.mark.parametrize("during", ["the wait for requests", "a batch"])
def test_timeout_does_not_fire_right_after_a_freeze(during):
    harness = LoopHarness()
    start_job_in_loop(harness, timeout_ms=6_000)
    harness.clock.advance(5_999)
    if during == "a batch":
        harness.engine.confirm_leadership = lambda: harness.clock.advance(60_000)
    else:
        harness.hub.overslept_ms = 60_000
    harness.engine.step()
    harness.hub.overslept_ms, harness.engine.confirm_leadership = 0, None
    harness.engine.step()
    harness.clock.advance(3_000)
    harness.engine.step()
    assert harness.store.counts() == {(bundles.QUEUE, State.ACTIVE): 1}


@rule("1.5")
def test_freeze_that_ends_just_after_a_timeout_is_noticed():
    harness = LoopHarness()
    start_job_in_loop(harness, timeout_ms=6_000)
    harness.hub.overslept_ms = 1_000
    harness.engine.step(1_000)
    harness.hub.overslept_ms = 5_100
    harness.engine.step(None)
    assert harness.store.counts() == {(bundles.QUEUE, State.ACTIVE): 1}


@rule("1.4")
@pytest.mark.parametrize("renews", [True, False])
async def test_attempt_that_never_reports_still_times_out_after_a_restart(renews):
    store = MemoryStore(rng=SeededRandom())
    async with Rig(store) as rig:
        worker, ref = await start_job(rig, lease_ms=10_000)
    async with restart(store, 1_000) as rig:
        for _ in range(5):
            await rig.engine.advance(5_000)
            if renews:
                await rig.renew(worker.deliveries[0])
        job = await rig.job(ref)
        assert (job.finish_reason, job.stalled) == (FinishReason.ATTEMPT_TIMEOUT, 0)


@rule("1.5")
@pytest.mark.parametrize(
    ("responds_after_ms", "expires_after_ms"), [(0, 0), (2_000, 4_000), (None, MAX_SILENCE_MS)]
)
def test_timeout_waits_for_a_frozen_gateway_for_a_limited_time(responds_after_ms, expires_after_ms):
    harness = LoopHarness()
    harness.engine.memory.probes = GatewayProbes(harness.hub)
    start_job_in_loop(harness, timeout_ms=6_000)
    harness.clock.advance(6_000)
    for elapsed_ms in range(0, expires_after_ms + 1, 1_000):
        assert harness.store.counts() == {(bundles.QUEUE, State.ACTIVE): 1}
        harness.engine.step()
        if elapsed_ms == responds_after_ms:
            harness.send(link.Probe(), 0)
            harness.engine.step()
        assert elapsed_ms == expires_after_ms or harness.engine.wait_ms() > 0
        harness.clock.advance(1_000)
    assert harness.store.counts() == {(bundles.QUEUE, State.FAILED): 1}
