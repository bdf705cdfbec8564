"""Leases while gateways are down, and workers that crash repeatedly."""

from anvilmq_broker.domain.messages.adding import PolicyPatch
from anvilmq_broker.domain.state import FinishReason, State
from anvilmq_broker.engine.inproc import InprocEngine
from tests.support import bundles
from tests.support.rng import SeededRandom
from tests.support.rules import rule
from tests.support.store_driver import file_store
from tests.unit.engine.rig import Rig

SHORT_LEASE = PolicyPatch(lease_ms=1_000)


async def assert_lease_starts_when_a_gateway_connects(rig, ref):
    await rig.engine.advance(5_000)
    rig.broker = await rig.engine.connect()
    assert await rig.state(ref) is State.ACTIVE
    # Clients back off for up to half of the outage.
    await rig.engine.advance(2_900)
    assert await rig.state(ref) is State.ACTIVE
    await rig.engine.advance(800)
    assert await rig.state(ref) is State.WAITING


@rule("1.5")
async def test_lease_outlasts_a_slow_broker_restart(tmp_path):
    async with Rig(file_store(tmp_path, rng=SeededRandom())) as rig:
        await rig.working()
        ref = await rig.add_one(policy=SHORT_LEASE)
        await rig.engine.stop()
        rig.engine = InprocEngine(file_store(tmp_path, rng=SeededRandom()), rig.clock, held=True)
        await rig.engine.start()
        await assert_lease_starts_when_a_gateway_connects(rig, ref)


@rule("1.5")
async def test_lease_outlasts_a_restart_of_the_only_gateway(rig):
    await rig.working()
    ref = await rig.add_one(policy=SHORT_LEASE)
    await rig.broker.close()
    await assert_lease_starts_when_a_gateway_connects(rig, ref)


@rule("1.7")
async def test_max_starts_limits_deliveries_to_a_worker_that_keeps_its_id_across_crashes(rig):
    ref = await rig.add_one(policy=PolicyPatch(max_starts=3))
    sessions = [await rig.working(worker_id=bundles.WORKER) for _ in range(6)]
    assert [len(session.deliveries) for session in sessions] == [1, 1, 1, 0, 0, 0]
    job = await rig.job(ref)
    assert (job.state, job.finish_reason) == (State.FAILED, FinishReason.MAX_STARTS)
