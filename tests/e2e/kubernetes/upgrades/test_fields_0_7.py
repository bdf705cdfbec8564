"""On a broker of version 0.6.0, each feature of 0.7.0 either works or says that it needs a newer
broker.

Run this with `make thorough PART=upgrades`. No resource has a new field in its spec, so these tests
cover the commands and the changes to the operator and the runner.
tests/e2e/processes/test_broker_0_6.py covers the SDK, the dashboard, notices and the HTTP API.
"""

import pytest

from tests.e2e.kubernetes import file_pipeline, plugin, pools, release, resources
from tests.e2e.kubernetes.resources import BROKER, JOB
from tests.e2e.kubernetes.upgrades import manifests, released_broker
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import images

pytestmark = [pytest.mark.deployed, pytest.mark.thorough]
old_image, old = released_broker.old_image, released_broker.old
STOP_S = 20


def start_run(kubectl, name, template):
    kubectl.apply(resources.run(name, templateRef={"name": template}))
    return file_pipeline.flow_id(kubectl, name)


def test_commands_name_the_broker_and_work_when_it_is_unpinned(old_image, kubectl):
    released_broker.start(kubectl, old_image)
    failing = {"pod": manifests.pod("exit 1"), "maxAttempts": 1}
    kubectl.apply(
        manifests.template("broken", {"name": "a", "job": failing}, {"name": "b", "job": failing})
    )
    start_run(kubectl, "broken", "broken")
    kubectl.wait_for_reason("flowrun/broken", "Failed", type="Succeeded")
    commands = (
        "flow retry broken --dry-run",
        "flow retry broken --done a --done b",
        "flow run broken --at 2030-12-24 --time-zone Europe/Berlin",
    )
    for command in commands:
        assert f"needs a newer broker than {release.TAG}" in plugin.run(
            kubectl, f"{command} --timeout 60s", code=4
        )
    assert "notices of failed backfills" in plugin.anvilmq(kubectl, "doctor")

    kubectl.apply(resources.broker())
    kubectl.wait(f"--for=jsonpath={{.status.image}}={images.IMAGE}", BROKER)
    kubectl.wait(f"--for=jsonpath={{.status.version}}={release.NEW_TAG}", BROKER)
    kubectl.wait("--for=condition=Ready", BROKER)
    for command in commands:
        plugin.anvilmq(kubectl, command)
    kubectl.wait("--for=condition=Succeeded", "flowrun/broken")


def test_waiting_run_names_the_holder_of_its_slot(old):
    old.apply(manifests.template("serial", {"name": "only", "job": JOB}, concurrency={"limit": 1}))
    start_run(old, "holder", "serial")
    start_run(old, "waiter", "serial")
    wait_until(
        lambda: "FlowRun holder" in old.condition("flowrun/waiter", "Succeeded")["message"],
        "the run names the holder",
    )


def test_step_starts_only_after_the_pod_of_its_dependency_has_stopped(old):
    slow_to_stop = manifests.pod(
        f"trap 'sleep {STOP_S}; exit 1' TERM; while true; do sleep 1; done"
    )
    slow_to_stop["spec"]["terminationGracePeriodSeconds"] = 3 * STOP_S
    migrate = {"name": "migrate", "job": {"pod": slow_to_stop, "maxAttempts": 1}}
    waiting = manifests.pod("while true; do sleep 1; done")
    restore = {
        "name": "restore",
        "dependsOn": ["migrate"],
        "runIf": "Finished",
        "job": {"pod": waiting},
    }
    old.apply(manifests.template("ordered", migrate, restore))
    flow_id = start_run(old, "ordered", "ordered")

    def running_pods(step):
        return [
            pod
            for pod in old.list("pods", f"anvilmq.io/step={step}")
            if pod["status"]["phase"] == "Running"
        ]

    wait_until(lambda: running_pods("migrate"), "the first step is running", 240)
    with pools.connected(old) as app:
        job_id = plugin.jobs_of(app, flow_id)["migrate"].job_id
        app.handle(job_id).cancel_sync()
    wait_until(
        lambda: old.list("pods", "anvilmq.io/step=restore"), "the second step has a pod", 240
    )
    assert running_pods("migrate") == []


def test_template_warns_of_a_reference_of_argo_workflows(old):
    job = JOB | {"data": {"day": "{{inputs.parameters.day}}"}}
    old.apply(manifests.template("ported", {"name": "only", "job": job}))
    old.wait("--for=condition=Ready", "flowtemplate/ported")
    (warning,) = old.get("flowtemplate/ported")["status"]["warnings"]
    assert "{{inputs.parameters.day}}" in warning
