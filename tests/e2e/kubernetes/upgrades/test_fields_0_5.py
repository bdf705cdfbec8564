"""On a broker of version 0.4.0, each field and command of 0.5.0 either works or says that it needs
a newer broker.

Run this with `make thorough PART=upgrades`.
"""

import json
import re

import pytest

from anvilmq import errors
from tests.e2e.kubernetes import file_pipeline, plugin, pools, resources
from tests.e2e.kubernetes.backups import BACKUP_CLAIM
from tests.e2e.kubernetes.resources import BROKER, POD
from tests.e2e.kubernetes.upgrades import fields_0_5 as fields
from tests.e2e.kubernetes.upgrades import manifests, released_broker
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import images

pytestmark = [pytest.mark.deployed, pytest.mark.thorough]

old_image, old = released_broker.old_image, released_broker.old


def test_manifests_use_every_new_field_and_every_new_value_of_a_released_field():
    new = manifests.new_fields(manifests.baseline("0bd1a236"), manifests.baseline("63bc88ad"))
    assert {
        "Broker/v1alpha1.spec.backup.restoreHold",
        "FlowTemplate/v1alpha1.spec.workspace.size",
    } <= new
    assert sorted(new - manifests.used_fields(fields.ALL)) == []


def test_refused_fields_name_the_broker_and_become_ready_when_it_is_unpinned(old_image, kubectl):
    released_broker.start(kubectl, old_image)
    uid = kubectl.get(POD)["metadata"]["uid"]
    names = [resources.reference(item) for item in fields.REFUSED]
    holding = fields.HOLDING_BROKER
    kubectl.apply(BACKUP_CLAIM, holding | {"spec": holding["spec"] | {"image": old_image}})
    kubectl.wait_for_reason(BROKER, "BrokerTooOld", type="Stalled")
    assert "restoreHold needs a newer broker" in kubectl.condition(BROKER, "Stalled")["message"]

    kubectl.apply(fields.PLAIN, *fields.REFUSED, fields.VERSIONED_RUN)
    kubectl.wait("--for=condition=Ready", BROKER, "flowtemplate/plain")
    for name in names:
        kubectl.wait_for_reason(name, "BrokerTooOld")
        assert "set a newer spec.image" in kubectl.condition(name)["message"]
    wait_until(
        lambda: "needs a newer broker" in json.dumps(kubectl.get("flowrun/version")),
        "the run gives the cause",
    )
    assert kubectl.get(POD)["metadata"]["uid"] == uid

    kubectl.apply(holding)
    kubectl.wait(f"--for=jsonpath={{.status.image}}={images.IMAGE}", BROKER)
    kubectl.wait("--for=condition=Ready", BROKER, *names)
    kubectl.wait("--for=condition=Succeeded", "flowrun/version")
    assert kubectl.condition(BROKER, "Stalled")["status"] == "False"


def test_workspace_pod_defaults_and_references_work(old):
    old.apply(*fields.PIPELINE)
    flow_id = file_pipeline.flow_id(old, "pipeline")
    selector = f"anvilmq.io/workspace={flow_id}"
    wait_until(lambda: old.list("pvc", selector), "the run has a claim", 240)
    (claim,) = (item["spec"] for item in old.list("pvc", selector))
    assert (claim["resources"]["requests"]["storage"], claim["accessModes"]) == (
        "7Mi",
        ["ReadWriteMany"],
    )
    with pools.connected(old) as app:
        assert app.handle(flow_id).result_sync(timeout=pools.WAIT)["read"].split() == [
            "a",
            "b",
            "monday",
            "[2]",
            "sales",
        ]
    old.wait("--for=condition=Succeeded", "flowrun/pipeline")
    wait_until(lambda: not old.list("jobs,pvc", selector), "the workspace is deleted", 240)


def test_result_from_and_the_trigger_annotation_work_on_a_scheduler(old):
    name = resources.reference(fields.SCHEDULER)
    old.apply(fields.SCHEDULER)
    old("annotate", name, f"anvilmq.io/trigger={old.get(name)['metadata']['uid']}/first")
    old.wait("--for=jsonpath={.status.trigger.jobId}", name)
    with pools.connected(old) as app:
        assert (
            app.handle(old.get(name)["status"]["trigger"]["jobId"]).result_sync(timeout=pools.WAIT)
            == "done"
        )


def test_result_from_works_on_a_pool_and_an_unavailable_result_fails_its_reader(old):
    reader = {"queue": "lines", "name": "json", "data": {"value": "$(steps.first.result)"}}
    steps = (
        {"name": "first", "job": {"queue": "lines", "name": "invalid"}},
        {"name": "reader", "job": reader},
    )
    old.apply(
        fields.POOL,
        manifests.template("reader", *steps),
        resources.run("reader", templateRef={"name": "reader"}),
    )
    with pools.connected(old) as app:
        assert app.ref("lines", "json").add_sync(None).result_sync(timeout=pools.WAIT) == [7]
        old.wait_for_reason("flowrun/reader", "Failed", type="Succeeded")
        jobs = plugin.jobs_of(app, file_pipeline.flow_id(old, "reader"))
        with pytest.raises(errors.AnvilError, match="is not JSON"):
            app.handle(jobs["first"].job_id).result_sync(timeout=pools.WAIT)
    assert jobs["reader"].starts == 0
    assert "step 'reader' failed" in jobs[""].finish_message


def test_cancel_and_wait_keeps_the_run_until_its_clean_up_has_finished(old):
    old.apply(*fields.CLEANUP)
    file_pipeline.flow_id(old, "cleanup")
    old("delete", "flowrun/cleanup", "--wait=false")
    old.wait("--for=jsonpath={.status.cleanupDeadline}", "flowrun/cleanup")
    selector = "anvilmq.io/step=destroy"
    wait_until(lambda: old.list("pods", selector), "the clean-up has a pod", 240)
    pod = f"pod/{old.list('pods', selector)[0]['metadata']['name']}"
    old.wait("--for=condition=Ready", pod)
    assert (
        "waiting for the flow's clean-up"
        in old.condition("flowrun/cleanup", "Reconciling")["message"]
    )
    old.exec(pod, "touch", "/tmp/finish")
    old.wait("--for=delete", "flowrun/cleanup")


def test_new_commands_work_or_name_the_broker(old):
    step = {
        "name": "load",
        "job": {"pod": manifests.pod("echo no such file; exit 1"), "maxAttempts": 1},
    }
    old.apply(
        manifests.template("broken", step), resources.run("broken", templateRef={"name": "broken"})
    )
    old.wait_for_reason("flowrun/broken", "Failed", type="Succeeded")
    for flags in ("--failed", "--follow"):
        assert re.search(
            r"(?m)^load .*no such file$", plugin.anvilmq(old, f"flow logs broken {flags}")
        )
    flow_id = file_pipeline.flow_id(old, "broken")
    assert flow_id in plugin.anvilmq(old, "flow list")
    assert "0.4.0" in plugin.anvilmq(old, "doctor")
    assert "needs a newer broker than 0.4.0" in plugin.run(
        old, "admin resume --timeout 60s", code=4
    )

    with plugin.start(old, "job retry --queue flowtemplate-broken --yes --timeout 60s") as process:
        out, err = process.communicate()
    assert process.returncode == 0, out + err
    assert "this broker is too old to skip" in err, out + err
    with pools.connected(old) as app:
        wait_until(
            lambda: plugin.jobs_of(app, flow_id)["load"].starts == 2, "the step runs again", 240
        )
