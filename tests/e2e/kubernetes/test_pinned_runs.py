"""A run keeps its pods while its FlowTemplate is edited."""

import json
import os

import pytest

from tests.e2e.kubernetes import pools
from tests.e2e.kubernetes.plugin import anvilmq, jobs_of
from tests.e2e.kubernetes.resources import resource
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import images

pytestmark = pytest.mark.deployed
LAST = 1 + int(os.environ.get("ANVILMQ_TEST_EDITS", "3"))
REPOSITORY, _, TAG = images.STOCK.rpartition(":")


def template(version):
    def step(name, **fields):
        container = pools.container(
            f"echo {version} > /dev/termination-log", image=f"{REPOSITORY}:$(data.tag)"
        )
        job = {
            "pod": {"spec": {"containers": [container]}},
            "data": {"tag": "$(params.tag)"},
            "maxAttempts": 1,
        }
        return {"name": name, "job": job, **fields}

    steps = [{"name": "approve", "signal": {}}, step("deploy", dependsOn=["approve"])]
    spec = {
        "params": [{"name": "tag", "default": TAG}],
        "steps": steps,
        "finally": [step(f"destroy-{version}")],
    }
    return resource("FlowTemplate", "release", spec | {"updatePolicy": "NewRuns"})


@pytest.mark.thorough
def test_run_keeps_its_pods_and_clean_up_through_edits(shared):
    def revisions():
        selector = f"anvilmq.io/template-uid={uid}"
        return sorted(item["revision"] for item in shared.list("controllerrevisions", selector))

    shared.apply(template(1), resource("FlowRun", "pinned", {"templateRef": {"name": "release"}}))
    shared.wait("--for=jsonpath={.status.flowId}", "flowrun/pinned")
    flow_id, uid = (
        shared.get("flowrun/pinned")["status"]["flowId"],
        shared.get("flowtemplate/release")["metadata"]["uid"],
    )
    for version in range(2, LAST + 1):
        shared.apply(template(version))
        shared.wait(
            f"--for=jsonpath={{.status.observedGeneration}}={version}", "flowtemplate/release"
        )
    assert (revisions(), shared.get("flowtemplate/release")["status"]["outdatedRuns"]) == (
        [1, LAST],
        1,
    )
    anvilmq(shared, f"flow approve {flow_id}")
    shared.wait("--for=condition=Succeeded", "flowrun/pinned")
    with pools.connected(shared) as app:
        jobs = jobs_of(app, flow_id)
    assert [
        json.loads(anvilmq(shared, f"job wait {jobs[name].job_id}"))
        for name in ("deploy", "destroy-1")
    ] == [1, 1]
    wait_until(
        lambda: "outdatedRuns" not in shared.get("flowtemplate/release")["status"],
        "no run is outdated",
        240,
    )
    assert revisions() == [LAST]
    shared("delete", "flowtemplate/release")
    wait_until(lambda: not revisions(), "the last revision is deleted")


@pytest.mark.thorough
def test_revision_can_be_patched_so_its_template_can_be_deleted_with_cascade_orphan(kubectl):
    pod = {
        "spec": {"containers": [pools.container("sort < in > out && echo 'é \u2028 \U0001f680'")]}
    }
    kubectl.apply(
        resource("FlowTemplate", "etl", {"steps": [{"name": "load", "job": {"pod": pod}}]})
    )
    kubectl.wait("--for=condition=Ready", "flowtemplate/etl", timeout=240)
    (revision,) = kubectl.list("controllerrevisions", "anvilmq.io/template-uid")
    assert revision["data"]["handlers"][0]["pod"] == pod
    kubectl("label", f"controllerrevision/{revision['metadata']['name']}", "backup=true")
    kubectl("delete", "flowtemplate/etl", "--cascade=orphan", "--timeout=120s")
