"""A namespace gets a default Broker only if that is allowed and replaces no configuration."""

from msgspec.structs import replace

from tests.unit.operator_.builders import make_run
from tests.unit.operator_.harness import make_scheduler
from tests.unit.operator_.runs import resync

NIGHTLY = ("JobScheduler", "nightly")


async def apply_scheduler(harness):
    await harness.apply("JobScheduler", make_scheduler())
    await harness.settle(within_s=5)


async def test_no_broker_is_created_if_default_brokers_are_turned_off(harness):
    harness.ctx.settings = replace(harness.ctx.settings, implicit_brokers=False)
    await apply_scheduler(harness)
    assert not harness.api.has("Broker", "default")
    assert harness.reason(*NIGHTLY) == "BrokerRequired"


async def test_deleted_broker_with_settings_is_not_replaced_by_a_default_one(harness):
    await harness.set_broker(durability="Relaxed")
    await harness.delete("Broker", "default")
    await apply_scheduler(harness)
    assert not harness.api.has("Broker", "default")
    assert harness.reason(*NIGHTLY) == "BrokerRequired"


async def test_denied_broker_is_reported_and_created_once_it_is_allowed(harness):
    harness.api.fail(403, "exceeded quota", method="POST", kind="Broker", times=100)
    await apply_scheduler(harness)
    assert harness.reason(*NIGHTLY) == "BrokerRequired"

    harness.api.stop_failing()
    await resync(harness)
    assert harness.api.has("Broker", "default")


async def test_broker_is_created_after_an_outage_of_the_api_server(harness):
    harness.api.fail(503, method="POST", kind="Broker")
    await apply_scheduler(harness)
    assert harness.reason(*NIGHTLY) == "BrokerMissing"

    await harness.settle(within_s=60)
    assert harness.api.has("Broker", "default")


async def test_flow_run_that_is_not_from_git_gets_its_broker_after_five_seconds(harness):
    await harness.apply("FlowRun", make_run())
    await harness.settle(within_s=5)
    assert harness.api.has("Broker", "default")


async def test_broker_that_the_watch_has_not_reported_is_not_missing(harness):
    harness.api.put("Broker", {"metadata": {"name": "default"}, "spec": {"suspend": True}})
    await harness.apply("JobScheduler", make_scheduler())
    assert harness.reason(*NIGHTLY) == "BrokerSuspended"
