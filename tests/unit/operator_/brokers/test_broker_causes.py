"""A Broker reports why it is not ready, and recovers when the cause is fixed."""

import pytest

from anvilmq_operator.plan import pods
from anvilmq_operator.render.names import LABELS
from tests.unit.operator_.builders import make_broker, make_claim, message


async def apply(harness, **spec):
    await harness.apply("Broker", make_broker(**spec))


async def test_quota_error_is_reported_and_retried_once_per_minute(harness):
    await apply(harness)
    subject = harness.api.get("StatefulSet", "anvilmq")["metadata"]
    event = {
        "metadata": {"name": "e"},
        "involvedObject": subject,
        "type": "Warning",
        "message": "exceeded quota",
    }
    harness.api.put("Event", event)
    harness.api.forget()
    for elapsed_ms in (0, 0, 60_000):
        harness.clock.advance(elapsed_ms)
        await harness.settle(within_s=5)
    assert message(harness, "Ready") == "exceeded quota"
    assert harness.api.writes().count("PATCH StatefulSet/anvilmq") == 2


async def test_image_error_is_reported_without_a_watch_event(harness):
    await apply(harness)
    status = {
        "containerStatuses": [
            {"state": {"waiting": {"reason": "ErrImagePull", "message": "not found"}}}
        ]
    }
    harness.api.put("Pod", {"metadata": {"name": "anvilmq-0"}, "status": status})
    await harness.settle(within_s=5)
    assert message(harness, "Ready") == "ErrImagePull: not found"


KILLED = {"terminated": {"exitCode": 137, "reason": "OOMKilled"}}


@pytest.mark.parametrize(
    "states",
    [
        {"state": KILLED},
        {"state": {"waiting": {"reason": "CrashLoopBackOff"}}, "lastState": KILLED},
    ],
)
async def test_crash_is_reported_with_its_cause(harness, states):
    await apply(harness)
    status = {"containerStatuses": [{"name": "broker", **states}]}
    harness.api.put("Pod", {"metadata": {"name": "anvilmq-0"}, "status": status})
    await harness.settle(within_s=5)
    assert message(harness, "Ready") == "container broker was OOMKilled; raise its memory limit"


async def test_connection_error_is_reported_until_it_is_fixed(harness):
    await apply(harness)
    harness.pod_ready()
    for is_down in (True, False):
        harness.link.is_down = is_down
        await apply(harness)
        assert ("simulated outage" in message(harness, "Ready")) == is_down


@pytest.mark.parametrize(
    ("labels", "volume", "replaced"), [(LABELS, "", True), (LABELS, "pv-1", False), ({}, "", False)]
)
async def test_naming_a_class_replaces_only_our_own_unbound_claim(
    harness, labels, volume, replaced
):
    await apply(harness)
    claim = make_claim(storageClassName=None, volumeName=volume) | {"status": {"phase": "Pending"}}
    claim["metadata"]["labels"] = dict(labels)
    harness.api.put("PersistentVolumeClaim", claim)
    await apply(harness)
    assert ("no default StorageClass" in message(harness, "Ready")) == (not volume)
    await apply(harness, storage={"storageClassName": "fast"})
    (template,) = harness.api.get("StatefulSet", "anvilmq")["spec"]["volumeClaimTemplates"]
    assert template["spec"].get("storageClassName") == ("fast" if replaced else None)
    assert ("DELETE PersistentVolumeClaim/data-anvilmq-0" in harness.api.writes()) == replaced


def test_startup_failure_is_forgotten_once_the_pod_is_ready():
    status = {
        "containerStatuses": [
            {"lastState": {"terminated": {"message": '{"reason": "TlsInvalid"}'}}}
        ]
    }
    assert pods.termination_reason({"status": status})[0] == "InvalidSpec"
    status["conditions"] = [{"type": "Ready", "status": "True"}]
    assert pods.termination_reason({"status": status}) == (None, "")


async def test_refused_pod_is_not_retried_while_the_spec_needs_a_correction(harness):
    await apply(harness, storage={"storageClassName": "slow"})
    harness.api.put("PersistentVolumeClaim", make_claim())
    event = {
        "metadata": {"name": "e"},
        "involvedObject": harness.api.get("StatefulSet", "anvilmq")["metadata"],
        "type": "Warning",
        "message": "exceeded quota",
    }
    harness.api.put("Event", event)
    await harness.converge("Broker", "default")
    assert harness.reason("Broker", "default", "Stalled") == "StorageClassMismatch"
    annotations = harness.api.get("StatefulSet", "anvilmq")["metadata"]["annotations"]
    assert "anvilmq.io/retried-at" not in annotations
