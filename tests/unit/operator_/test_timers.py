"""The timer settings control the operator's waits."""

import asyncio

import msgspec

from anvilmq_operator.app import runtime
from tests.support.waiting import TIMEOUT_S
from tests.unit.operator_.harness import make_scheduler
from tests.unit.operator_.timers import next_check_s


def configure(harness, **timers):
    harness.ctx.settings = msgspec.structs.replace(harness.ctx.settings, **timers)


async def test_resync_interval_controls_when_a_deleted_secret_is_restored(ready):
    configure(ready, resync_seconds=0.1)
    ready.api.drop("Secret", "anvilmq-binding")
    async with asyncio.timeout(TIMEOUT_S), asyncio.TaskGroup() as tasks:
        resync = tasks.create_task(ready.reconciler.resync.run())
        await ready.api.wait_changed()
        resync.cancel()
    assert ("Secret", "shop", "anvilmq-binding") in ready.api.objects


async def test_implicit_broker_is_created_after_the_configured_delay(harness):
    configure(harness, implicit_broker_seconds=1_000)
    await harness.apply("JobScheduler", make_scheduler())
    await harness.settle(within_s=500)
    assert "POST Broker" not in harness.api.writes()
    await harness.settle(within_s=1_000)
    assert "POST Broker" in harness.api.writes()


async def test_unresponsive_broker_is_rechecked_after_the_poll_interval(ready):
    configure(ready, poll_seconds=1_000)
    ready.link.is_down = True
    await ready.deliver("Broker", "default")
    assert 500 < next_check_s(ready) <= 1_000


async def test_watch_timeout_is_passed_to_kopf(harness):
    configure(harness, watch_timeout_seconds=3)
    assert runtime.kopf_settings(harness.ctx.settings).watching.inactivity_timeout == 3
