"""The operator gives a broker on a volume its restart grace period, without an extra restart."""

import copy

import pytest

from anvilmq_broker.app import settings
from anvilmq_operator.render.revisions import Revision
from tests.unit.operator_.builders import make_claim
from tests.unit.operator_.harness import pod_template
from tests.unit.operator_.rendering import rendered

VARIABLE = "OPTIONAL_ANVILMQ_RESTART_GRACE"


def period(harness):
    (container,) = pod_template(harness)["spec"]["containers"]
    return {item["name"]: item["value"] for item in container["env"]}.get(VARIABLE)


def lifecycle(harness):
    (container,) = pod_template(harness)["spec"]["containers"]
    return container.get("lifecycle")


@pytest.fixture(params=["0.6", "0.7", "0.8"])
async def released(request, harness, monkeypatch):
    """A Broker whose StatefulSet is as the operator of an earlier version left it."""
    revision = Revision.DEFAULT_RESTART_GRACE if request.param == "0.8" else Revision.ORIGINAL
    with monkeypatch.context() as patch:
        patch.setattr("anvilmq_operator.plan.brokers.broker._pod_revision", lambda *_: revision)
        await harness.broker_ready()
    if request.param == "0.6":
        harness.api.objects["StatefulSet", "shop", "anvilmq"]["metadata"]["annotations"].clear()
    assert period(harness) == ("300s" if request.param == "0.8" else None)
    assert lifecycle(harness) == {"preStop": {"sleep": {"seconds": 5}}}
    return harness


@pytest.mark.parametrize(
    ("spec", "period_ms"),
    [
        ({}, 300_000),
        ({"restartGraceSeconds": 20}, 20_000),
        ({"restartGraceSeconds": 0}, 0),
        ({"env": [{"name": "ANVILMQ_RESTART_GRACE", "value": "1m"}]}, 60_000),
    ],
)
def test_broker_reads_the_rendered_period(spec, period_ms):
    (container,) = rendered(spec | {"auth": {"mode": "None"}})[-1]["spec"]["template"]["spec"][
        "containers"
    ]
    environ = {item["name"]: item["value"] for item in container["env"]}
    assert settings.read([], environ).restart_grace == period_ms


async def test_new_broker_gets_the_default_and_keeps_it(ready):
    await ready.converge("Broker", "default")
    assert period(ready) == "300s"


async def test_broker_loses_its_pre_stop_sleep_only_with_a_new_image(released):
    await released.set_broker(restartGraceSeconds=60)
    assert lifecycle(released) is not None
    await released.set_broker(image="registry.test/broker:2")
    await released.converge("Broker", "default")
    assert lifecycle(released) is None


async def test_existing_broker_is_not_restarted_for_the_default(released):
    before = copy.deepcopy(pod_template(released))
    await released.converge("Broker", "default")
    assert pod_template(released) == before


async def test_existing_broker_is_not_restarted_when_its_volume_grows(released):
    before = copy.deepcopy(pod_template(released))
    released.api.put(
        "Pod", {"metadata": before["metadata"] | {"name": "anvilmq-0"}, "spec": before["spec"]}
    )
    released.api.put("PersistentVolumeClaim", make_claim())
    await released.set_broker(storage={"size": "20Gi"})
    (claim,) = released.api.get("StatefulSet", "anvilmq")["spec"]["volumeClaimTemplates"]
    assert claim["spec"]["resources"]["requests"]["storage"] == "20Gi"
    assert pod_template(released) == before


@pytest.mark.parametrize(
    ("spec", "expected"),
    [({"image": "registry.test/broker:2"}, "300s"), ({"restartGraceSeconds": 60}, "60s")],
)
async def test_existing_broker_gets_a_period_with_a_new_image_or_on_request(
    released, spec, expected
):
    await released.set_broker(**spec)
    assert period(released) == expected
