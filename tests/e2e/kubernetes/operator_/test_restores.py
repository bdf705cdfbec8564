"""Cluster restores and reinstallations. The local broker's data stands for a volume that was kept
or restored.
"""

import json

import pytest

from tests.e2e.kubernetes.operator_ import rpc
from tests.e2e.kubernetes.operator_.process import mark_broker_ready
from tests.e2e.kubernetes.resources import (
    ADMIN,
    BINDING,
    BROKER,
    STATEFULSET,
    run,
    scheduler,
    template,
)
from tests.e2e.kubernetes.waiting import wait_until


def export(kubectl, resource):
    """Return the object without the fields that Velero drops."""
    live = kubectl.get(resource)
    metadata = {name: live["metadata"].get(name) for name in ("name", "labels", "annotations")}
    return {name: value for name, value in live.items() if name != "status"} | {
        "metadata": metadata
    }


def test_restored_namespace_repeats_no_work_and_keeps_its_tokens(kubectl, operator, broker):
    kubectl.apply(
        template({"name": "root"}), run(), scheduler(schedule=None, everySeconds=1, limit=1)
    )
    mark_broker_ready(kubectl)
    kubectl.wait_for_reason("flowrun/example", "Running", type="Succeeded")
    kubectl.wait_for_reason("jobscheduler/example", "Completed")
    assert rpc.process_jobs(broker) == 2
    wait_until(
        lambda: "Succeeded" in str(export(kubectl, "flowrun/example")), "the outcome is recorded"
    )
    before = (
        kubectl.get("flowrun/example")["status"]["flowId"],
        kubectl.get(BINDING)["data"]["token"],
    )
    resources = (
        ADMIN,
        BINDING,
        STATEFULSET,
        BROKER,
        "flowrun/example",
        "flowtemplate/example",
        "jobscheduler/example",
    )
    backup = [export(kubectl, resource) for resource in resources]

    operator.kill()
    kubectl("delete", *resources, "--cascade=foreground", "--ignore-not-found")
    kubectl(
        "create", "-f", "-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": backup})
    )
    operator.start()
    mark_broker_ready(kubectl)

    kubectl.wait("--for=condition=Succeeded", "flowrun/example")
    kubectl.wait_for_reason("jobscheduler/example", "Completed")
    assert rpc.process_jobs(broker) == 0
    assert (
        kubectl.get("flowrun/example")["status"]["flowId"],
        kubectl.get(BINDING)["data"]["token"],
    ) == before
    assert (
        kubectl.get(STATEFULSET)["metadata"]["ownerReferences"][0]["uid"]
        == kubectl.get(BROKER)["metadata"]["uid"]
    )


@pytest.mark.thorough
def test_renamed_release_removes_a_schedule_that_was_deleted_in_between(
    kubectl, start_operator, broker
):
    operator = start_operator()
    kubectl.apply(scheduler("kept"), scheduler("deleted"))
    mark_broker_ready(kubectl)
    kubectl.wait("--for=condition=Ready", "jobschedulers", "--all")
    operator.kill()
    kubectl("delete", "jobscheduler/deleted")
    start_operator(manager="platform/jobs")
    wait_until(lambda: set(rpc.schedulers(broker)) == {"kept"}, "the schedule is removed")
