"""A group waits for a worker that is disconnected when its attempt times out."""

import pytest

from anvilmq_broker.domain.messages.adding import PolicyPatch
from anvilmq_broker.domain.messages.attempts import Renew
from anvilmq_broker.domain.state import State
from tests.support import bundles
from tests.support.rules import rule

pytestmark = rule("1.4")


async def disconnect_during_job(rig, group_id="a", lease_ms=30_000):
    policy = PolicyPatch(attempt_timeout_ms=15_000, lease_ms=lease_ms, max_attempts=1)
    job = await rig.add_one(group_id=group_id, policy=policy)
    worker = rig.worker().open(reports_stopped_handlers=True).credit(1)
    await rig.engine.settle()
    worker.close()
    await rig.engine.settle()
    return job, bundles.lease(worker.deliveries[0])


async def test_worker_that_reconnects_within_its_lease_keeps_the_group(rig):
    job, lease = await disconnect_during_job(rig)
    await rig.engine.advance(20_000)
    rig.worker().open(lease, reports_stopped_handlers=True)
    for _ in range(6):
        await rig.engine.advance(10_000)
        assert await rig.state(job) is State.ACTIVE
        await rig.broker.submit(Renew([lease], bundles.WORKER))


@pytest.mark.parametrize(
    ("group_id", "lease_ms", "ends_at_ms"),
    [("a", 20_000, 20_000), ("a", 600_000, 45_000), ("", 600_000, 15_000)],
)
async def test_wait_for_a_lost_worker_is_limited(rig, group_id, lease_ms, ends_at_ms):
    job, _ = await disconnect_during_job(rig, group_id, lease_ms)
    for _ in range(ends_at_ms // 1_000 - 1):
        await rig.engine.advance(1_000)
    assert await rig.state(job) is State.ACTIVE
    await rig.engine.advance(2_000)
    assert await rig.state(job) is State.FAILED
