"""The number of gateways that a Broker's pod would start on a node with eight cores."""

import copy

import pytest

from anvilmq_broker.app import resources, settings
from anvilmq_operator.plan.brokers import gateways
from tests.unit.operator_.harness import pod_template

LARGER = {"requests": {"cpu": "4", "memory": "1Gi"}}


@pytest.fixture(autouse=True)
def _large_node(monkeypatch):
    monkeypatch.setattr(resources.sys, "platform", "linux")
    monkeypatch.setattr(resources.os, "sched_getaffinity", lambda _: range(8), raising=False)
    monkeypatch.setattr(resources, "_cgroups", lambda *_: iter(()))


def started_gateways(harness):
    (container,) = pod_template(harness)["spec"]["containers"]
    variables = {variable["name"]: variable["value"] for variable in container["env"]}
    variables["ANVILMQ_TOKENS_FILE"] = __file__  # The pod's own file does not exist here.
    return settings.read([], variables).gateways


async def test_new_broker_has_one_gateway_while_its_resources_are_the_defaults(harness):
    await harness.set_broker()
    original = copy.deepcopy(pod_template(harness))
    assert started_gateways(harness) == 1
    await harness.set_broker(resources=LARGER)
    assert started_gateways(harness) == 4
    await harness.set_broker()
    assert pod_template(harness) == original


async def test_setting_overrides_the_default(harness):
    await harness.set_broker(env=[{"name": "ANVILMQ_GATEWAYS", "value": "2"}])
    assert started_gateways(harness) == 2


@pytest.mark.parametrize("deleted", [("StatefulSet", "anvilmq"), ("Service", "anvilmq-headless")])
async def test_broker_of_an_earlier_operator_keeps_its_gateways(harness, monkeypatch, deleted):
    with monkeypatch.context() as earlier_operator:
        earlier_operator.setattr(gateways, "with_default", lambda broker, _: broker)
        await harness.broker_ready()
    await harness.set_broker(image="registry.test/broker:2")
    assert started_gateways(harness) == 4
    await harness.delete(*deleted)
    await harness.converge("Broker", "default")
    assert started_gateways(harness) == 4
