"""Apply the example FlowTemplate, and check the flows that a worker pod completes."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

import pytest

from tests.e2e.kubernetes import signals
from tests.e2e.kubernetes.example_flow import (
    CODE,
    blocked_thumbnails,
    completed_jobs,
    wait_for_progress,
)
from tests.e2e.kubernetes.resources import BROKER
from tests.e2e.kubernetes.waiting import wait_until
from tests.support.rules import rule
from tools.cluster import examples
from tools.cluster.kubectl import Kubectl, Object

pytestmark = pytest.mark.deployed

API: Final = "anvilmq.io/v1alpha1"
TEMPLATE: Final = "flowtemplate/import-catalogue"
SCHEDULE: Final = "jobscheduler/nightly-import"
LARGE_BYTES: Final = 800_000
"""Exceeds the annotation size limit, but not the payload limit."""
OVERSIZED_BYTES: Final = 1_100_000
"""Exceeds the payload limit, but not the Kubernetes object size limit."""


@pytest.fixture(scope="module")
def kubectl(shared: Kubectl) -> Kubectl:
    shared("apply", "-f", str(examples.DIRECTORY / "flowtemplate.yaml"))
    shared.apply(*examples.worker(CODE.read_text(encoding="utf-8"), "catalogue,files,images"))
    shared.wait("--for=condition=Ready", TEMPLATE)
    shared.wait_for_rollout(examples.WORKER)
    return shared


def create_run(kubectl: Kubectl, template: str = "import-catalogue", **params: Any) -> str:
    spec = {"templateRef": {"name": template}, "params": params}
    run = {"apiVersion": API, "kind": "FlowRun", "metadata": {"generateName": "run-"}, "spec": spec}
    return kubectl("create", "-f", "-", "-o", "name", stdin=json.dumps(run)).strip()


def wait_for_state(kubectl: Kubectl, run: str, reason: str) -> Object:
    kubectl.wait_for_reason(run, reason, type="Succeeded")
    status: Object = kubectl.get(run)["status"]
    return status


@contextmanager
def frozen_engine(kubectl: Kubectl) -> Iterator[None]:
    signals.signal_engine(kubectl, "SIGSTOP")
    try:
        yield
    finally:
        signals.signal_engine(kubectl, "SIGCONT")


@rule("5.9")
def test_worker_pod_completes_each_run_of_the_applied_template_once(kubectl: Kubectl) -> None:
    with blocked_thumbnails(kubectl):
        file = str(examples.DIRECTORY / "flowrun.yaml")
        first, second = (kubectl("create", "-f", file, "-o", "name").strip() for _ in range(2))
        wait_for_progress(kubectl, first, "3/5")
        header, row = (line.split() for line in kubectl("get", first).splitlines())
        assert header == ["NAME", "TEMPLATE", "STATE", "PROGRESS", "AGE", "MESSAGE"]
        assert row[1:4] == ["import-catalogue", "Running", "3/5"]
    for run in (first, second):
        status = wait_for_state(kubectl, run, "Succeeded")
        assert (status["progress"], bool(status["completionTime"])) == ("5/5", True)
    wait_until(
        lambda: "Succeeded" in kubectl("get", TEMPLATE), "the template shows its last run", 180
    )
    jobs_per_run = [
        "load s3://supplier-drop/2026-11-30/prices",
        "load s3://supplier-drop/2026-11-30/products",
        "publish 2026-11-30",
        "split s3://supplier-drop/2026-11-30/products.csv into 8",
        "thumbnails 2026-11-30",
    ]
    assert completed_jobs(kubectl, "2026-11-30") == sorted(jobs_per_run * 2)


@pytest.mark.thorough
def test_scheduler_starts_the_flow_without_creating_a_flowrun(kubectl: Kubectl) -> None:
    before = len(kubectl.list("flowruns"))
    kubectl("apply", "-f", str(examples.DIRECTORY / "scheduler-flow.yaml"))
    kubectl.wait("--for=condition=Ready", SCHEDULE)
    assert completed_jobs(kubectl, "into 4") == [], "the nightly schedule has not fired yet"
    kubectl.patch(SCHEDULE, {"spec": {"schedule": "*/2 * * * * *"}})
    wait_until(lambda: completed_jobs(kubectl, "into 4"), "the schedule has fired")
    kubectl("delete", SCHEDULE)
    day = completed_jobs(kubectl, "into 4")[0].split("/")[3]
    wait_until(
        lambda: f"publish {day}" in completed_jobs(kubectl, "publish"), "the root job has completed"
    )
    assert len(kubectl.list("flowruns")) == before


@rule("5.3")
@pytest.mark.thorough
def test_failed_branch_fails_the_run_while_its_siblings_continue(kubectl: Kubectl) -> None:
    run = create_run(kubectl, bucket="s3://missing", day="broken")
    wait_for_state(kubectl, run, "Failed")
    condition = kubectl.condition(run, "Succeeded")
    assert condition["status"] == "False"
    assert "load-products" in condition["message"]
    wait_until(lambda: len(completed_jobs(kubectl, "broken")) == 2, "both siblings are done")
    assert completed_jobs(kubectl, "broken") == [
        "load s3://missing/broken/prices",
        "thumbnails broken",
    ]


@rule("5.3")
@pytest.mark.thorough
def test_ignored_failure_does_not_fail_the_run(kubectl: Kubectl) -> None:
    run = create_run(kubectl, bucket="s3://data", day="no-images")
    assert wait_for_state(kubectl, run, "Succeeded")["progress"] == "5/5"
    assert "publish no-images" in completed_jobs(kubectl, "no-images")


@pytest.mark.thorough
def test_deleting_a_run_cancels_its_jobs(kubectl: Kubectl) -> None:
    with blocked_thumbnails(kubectl):
        run = create_run(kubectl, bucket="s3://data", day="deleted")
        wait_for_progress(kubectl, run, "3/5")
        flow_id = kubectl.get(run)["status"]["flowId"]
        kubectl("delete", run, "--timeout=30s")
        result = kubectl.exec(examples.WORKER, "anvilmq", "flow", "get", flow_id, "-o", "json")
        assert json.loads(result.stdout)["state"] == "JOB_STATE_CANCELLED", result
    assert not [
        line
        for line in completed_jobs(kubectl, "deleted")
        if line.startswith(("publish", "thumbnails"))
    ]


@pytest.mark.thorough
def test_template_edit_affects_only_new_runs(kubectl: Kubectl) -> None:
    (template,) = examples.load("flowtemplate.yaml")
    *other_nodes, thumbnails = template["spec"]["nodes"]
    template["metadata"] = {"name": "edited"}
    kubectl.apply(template)
    kubectl.wait("--for=condition=Ready", "flowtemplate/edited")
    before = kubectl.get("flowtemplate/edited")["status"]["appliedHash"]
    with blocked_thumbnails(kubectl):
        old = create_run(kubectl, "edited", bucket="s3://data", day="old")
        wait_for_progress(kubectl, old, "3/5")
        nodes = [other_nodes[0], thumbnails]
        kubectl.apply({**template, "spec": {**template["spec"], "nodes": nodes}})
        kubectl.wait("--for=jsonpath={.status.nodeCount}=2", "flowtemplate/edited")
        new = create_run(kubectl, "edited", bucket="s3://data", day="new")
        wait_for_progress(kubectl, new, "0/2")
    assert wait_for_state(kubectl, old, "Succeeded")["progress"] == "5/5"
    assert wait_for_state(kubectl, new, "Succeeded")["progress"] == "2/2"
    after = kubectl.get("flowtemplate/edited")["status"]["appliedHash"]
    assert before != after
    assert [kubectl.get(run)["status"]["templateHash"] for run in (old, new)] == [before, after]


def single_job_template(name: str, **job: Any) -> str:
    nodes = [{"name": "measure", "job": {"queue": "images", "name": "measure", **job}}]
    spec = {"params": [{"name": "day"}], "nodes": nodes}
    return json.dumps(
        {"apiVersion": API, "kind": "FlowTemplate", "metadata": {"name": name}, "spec": spec}
    )


@pytest.mark.thorough
def test_large_payload_reaches_the_worker_intact(kubectl: Kubectl) -> None:
    payload = json.dumps({"bulk": "b" * LARGE_BYTES, "day": "$(params.day)"})
    kubectl("apply", "--server-side", "-f", "-", stdin=single_job_template("big", dataJSON=payload))
    kubectl.wait("--for=condition=Ready", "flowtemplate/big")
    wait_for_state(kubectl, create_run(kubectl, "big", day="big"), "Succeeded")
    assert completed_jobs(kubectl, "measured") == [f"measured {LARGE_BYTES}"]


@pytest.mark.thorough
def test_oversized_payload_is_reported_with_the_node_and_the_setting(kubectl: Kubectl) -> None:
    kubectl(
        "apply",
        "--server-side",
        "-f",
        "-",
        stdin=single_job_template("huge", data={"bulk": "b" * OVERSIZED_BYTES}),
    )
    kubectl.wait("--for=condition=Stalled", "flowtemplate/huge")
    condition = kubectl.condition("flowtemplate/huge", "Ready")
    assert (condition["status"], condition["reason"]) == ("False", "PayloadTooLarge")
    assert "measure" in condition["message"]
    assert "ANVILMQ_MAX_PAYLOAD_BYTES" in condition["message"]
    run = create_run(kubectl, "huge", day="huge")
    wait_for_state(kubectl, run, "TemplateNotReady")


@pytest.mark.thorough
def test_frozen_broker_is_reported_and_runs_continue_after_it_recovers(kubectl: Kubectl) -> None:
    with blocked_thumbnails(kubectl):
        running = create_run(kubectl, bucket="s3://data", day="frozen")
        wait_for_progress(kubectl, running, "3/5")
        with frozen_engine(kubectl):
            kubectl.wait("--for=condition=Ready=False", BROKER)
            assert kubectl.condition(BROKER, "Ready")["reason"] == "PodNotReady"
            waiting = create_run(kubectl, bucket="s3://data", day="thawed")
            wait_for_state(kubectl, waiting, "BrokerNotReady")
            assert kubectl.condition(running, "Succeeded")["status"] == "Unknown"
        kubectl.wait("--for=condition=Ready", BROKER)
    for run in (running, waiting):
        assert wait_for_state(kubectl, run, "Succeeded")["progress"] == "5/5"
