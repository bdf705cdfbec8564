"""The broker runs with IDs that its image does not know."""

import pytest

from tests.e2e.kubernetes.resources import POD, broker, scheduler

pytestmark = [pytest.mark.deployed, pytest.mark.thorough]


def test_broker_stores_a_scheduler_as_an_arbitrary_user(kubectl):
    ids = {"runAsUser": 43210, "runAsGroup": 0, "fsGroup": 43210}
    kubectl.apply(broker(podTemplate={"securityContext": ids}), scheduler())
    kubectl.wait_for_reason("jobscheduler/example", "Applied")
    assert ids.items() <= kubectl.get(POD)["spec"]["securityContext"].items()
