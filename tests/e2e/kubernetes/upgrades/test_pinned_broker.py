"""The chart can be upgraded before the brokers."""

import pytest

from tests.e2e.kubernetes import release, resources
from tests.e2e.kubernetes.resources import BROKER, POD, STATEFULSET
from tests.e2e.kubernetes.upgrades import procedure

pytestmark = [pytest.mark.deployed, pytest.mark.exclusive, pytest.mark.thorough]


@pytest.mark.timeout(1500)
def test_upgrade_loses_nothing_and_does_not_restart_a_pinned_broker(released_chart, kubectl):
    kubectl.apply(resources.broker(image=f"anvilmq/broker:{release.TAG}"))
    kubectl.wait("--for=condition=Ready", BROKER)
    uid = kubectl.get(POD)["metadata"]["uid"]

    procedure.assert_upgrade_loses_nothing(kubectl, release.TAG)
    kubectl.wait_for_reason(BROKER, "Pinned", type="UpToDate")
    assert kubectl.get(POD)["metadata"]["uid"] == uid

    # The chart can pin every broker instead.
    procedure.upgrade_chart("--reset-then-reuse-values", f"--set=brokerImage.tag={release.TAG}")
    kubectl.apply(resources.broker())
    generation = kubectl.get(BROKER)["metadata"]["generation"]
    kubectl.wait(f"--for=jsonpath={{.status.observedGeneration}}={generation}", BROKER)
    kubectl.wait_for_rollout(STATEFULSET)
    assert kubectl.get(POD)["metadata"]["uid"] == uid

    before = procedure.identities(kubectl)
    procedure.upgrade_chart("--reset-then-reuse-values", "--set=brokerImage.tag=")
    kubectl.wait(f"--for=jsonpath={{.status.version}}={release.NEW_TAG}", BROKER)
    kubectl.wait("--for=condition=Ready", BROKER, "jobscheduler/example", "flowtemplate/pipeline")
    assert procedure.identities(kubectl) == before
