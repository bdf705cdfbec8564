"""Statuses report the real state, and recover when the cause is fixed."""

import json
import subprocess
import sys

import pytest

from tests.e2e.kubernetes import plugin
from tests.e2e.kubernetes.example_flow import CODE
from tests.e2e.kubernetes.operator_ import rpc
from tests.e2e.kubernetes.operator_.process import mark_broker_ready
from tests.e2e.kubernetes.resources import BROKER, CLAIM, JOB, POD, broker, run, scheduler, template
from tests.e2e.kubernetes.waiting import wait_until

SCHEDULER = "jobscheduler/example"


def wait_for_cause(kubectl, text):
    kubectl.wait("--for=condition=Ready=False", BROKER)
    wait_until(lambda: text in kubectl.condition(BROKER)["message"], f"the Broker reports {text!r}")


def test_run_health_follows_a_misspelled_queue_a_failure_and_a_success(kubectl, operator, broker):
    spec = {"schedule": None, "everySeconds": 1, "concurrencyPolicy": "Forbid"}
    kubectl.apply(scheduler(**spec, jobTemplate=JOB | {"queue": "typo"}))
    mark_broker_ready(kubectl)
    kubectl.wait_for_reason(SCHEDULER, "NoWorker", type="RunsHealthy")
    kubectl.apply(scheduler(**spec, limit=2))
    wait_until(lambda: rpc.process_jobs(broker, fail=True), "a run has failed")
    kubectl.wait_for_reason(SCHEDULER, "RunFailed", type="RunsHealthy")
    row = " ".join(kubectl("get", SCHEDULER, "--no-headers").split())
    assert "True Completed RunFailed 1" in row
    assert row.endswith("the last run failed")
    assert "Every second" in kubectl("get", SCHEDULER, "--output=wide")
    kubectl.apply(scheduler(**spec, limit=3))
    wait_until(lambda: rpc.process_jobs(broker), "a run has succeeded")
    kubectl.wait_for_reason(SCHEDULER, "RunSucceeded", type="RunsHealthy")
    assert kubectl.get(SCHEDULER)["status"]["lastSuccessfulTime"]


@pytest.mark.thorough
def test_unserved_queue_and_missing_handler_are_named(kubectl, operator, broker):
    misspelled = {"queue": "catalogue", "name": "pubilsh"}
    schedule = scheduler(
        schedule=None, everySeconds=1, concurrencyPolicy="Forbid", jobTemplate=misspelled
    )
    kubectl.apply(schedule, template({"name": "root", "job": misspelled}), run())
    mark_broker_ready(kubectl)
    wait_until(
        lambda: "no worker serves queue catalogue" in kubectl("get", "flowruns"),
        "the queue is named",
    )
    command = [
        sys.executable,
        "-m",
        "anvilmq_cli",
        "worker",
        "run",
        f"{CODE.stem}:app",
        f"--url={broker.url}",
    ]
    with subprocess.Popen(command, cwd=CODE.parent) as worker:
        try:
            kubectl.wait_for_reason(SCHEDULER, "NoHandler", type="RunsHealthy")
            wait_until(
                lambda: "no handler for job pubilsh" in kubectl("get", "flowruns"),
                "the job is named",
            )
        finally:
            worker.kill()


@pytest.mark.thorough
def test_unreachable_broker_is_reported_and_delays_a_suspension(kubectl, operator, broker):
    kubectl.apply(scheduler())
    mark_broker_ready(kubectl)
    kubectl.wait_for_reason(SCHEDULER, "Applied")
    broker.kill_all()
    kubectl.apply(scheduler(suspend=True))
    wait_until(
        lambda: "BrokerNotReady" in kubectl("get", SCHEDULER), "the scheduler reports the outage"
    )
    assert kubectl.condition(SCHEDULER, "Suspended")["status"] == "False"
    wait_until(lambda: "Unreachable" in kubectl("get", BROKER), "the Broker reports the outage")
    broker.start()
    kubectl.wait("--for=condition=Suspended", SCHEDULER)
    assert rpc.schedulers(broker)["example"].spec.suspended
    kubectl.wait("--for=condition=Reachable", BROKER)


def test_plugin_reports_that_the_operator_is_not_running(kubectl):
    kubectl.apply(scheduler())
    assert "anvilmq-system/anvilmq-operator has no ready pod" in plugin.run(
        kubectl, "status", code=5
    )
    kubectl.apply(broker())
    for command in ("status", "doctor"):
        with plugin.start(kubectl, command) as process:
            assert "has no ready pod" in process.communicate()[0]
        assert process.returncode == 1


def test_quota_error_is_reported_until_the_quota_is_removed(kubectl, operator):
    spec = {"hard": {"limits.cpu": "1"}}
    kubectl.apply(
        {"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "cpu"}, "spec": spec}
    )
    kubectl.wait("--for=jsonpath={.status.used}", "resourcequota/cpu")
    kubectl.apply(broker())
    wait_for_cause(kubectl, "must specify limits.cpu")
    kubectl("delete", "resourcequota/cpu")
    mark_broker_ready(kubectl)
    assert kubectl.get(POD)["status"]["qosClass"] == "Burstable"


@pytest.mark.thorough
def test_correcting_the_storage_class_replaces_the_unbound_claim(kubectl, operator):
    kubectl.apply(broker(storage={"storageClassName": "typo"}))
    wait_for_cause(kubectl, '"typo" not found')
    kubectl.apply(broker(storage={"storageClassName": "other"}))
    wait_for_cause(kubectl, '"other" not found')
    assert kubectl.get(CLAIM)["spec"]["storageClassName"] == "other"


@pytest.mark.exclusive
def test_operator_converges_with_a_crd_that_lacks_status_fields(kubectl, start_operator):
    crd = "crd/jobschedulers.anvilmq.io"
    original = kubectl.get(crd)["spec"]["versions"]
    path = "/spec/versions/0/schema/openAPIV3Schema/properties/status/properties"
    removals = [
        {"op": "remove", "path": f"{path}/{name}"}
        for name in ("description", "consecutiveFailures")
    ]
    kubectl("patch", crd, "--type=json", "--patch", json.dumps(removals))
    try:
        operator = start_operator()
        kubectl.apply(scheduler())
        mark_broker_ready(kubectl)
        kubectl.wait_for_reason(SCHEDULER, "Applied")
        operator.wait_for_resync()
        assert "description" not in kubectl.get(SCHEDULER)["status"]
        assert operator.log.read_text().count("crd_outdated") == 2
    finally:
        kubectl.patch(crd, {"spec": {"versions": original}})
