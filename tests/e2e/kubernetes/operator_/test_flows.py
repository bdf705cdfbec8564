"""Reconciliation of FlowTemplates and FlowRuns. Finalizer tests need a cluster-wide operator, so
they are exclusive.
"""

from contextlib import closing

import pytest

from anvilmq_proto.v1 import flow_service_pb2, types_pb2
from tests.e2e.kubernetes.operator_.process import mark_broker_ready
from tests.e2e.kubernetes.operator_.proxy import Proxy
from tests.e2e.kubernetes.operator_.rpc import call, process_jobs
from tests.e2e.kubernetes.resources import JOB, reference, run, template
from tests.e2e.kubernetes.waiting import wait_until

RUN = "flowrun/example"
PARAMS = {"day": "2026-11-30"}
TEMPLATE = template(
    {"name": "publish", "job": JOB | {"data": {"day": "$(params.day)"}}},
    {"name": "load", "parent": "publish", "onFailure": "FailParent"},
    {"name": "thumbnails", "parent": "publish"},
    params=[{"name": "day"}],
)


def apply_template(kubectl, *runs):
    kubectl.apply(TEMPLATE, *runs)
    mark_broker_ready(kubectl)
    kubectl.wait_for_reason(reference(TEMPLATE), "Applied")


def wait_for_state(kubectl, state, resource=RUN):
    kubectl.wait_for_reason(resource, state, type="Succeeded")


@pytest.mark.exclusive
def test_run_status_tracks_the_flow_to_completion(kubectl, operator, broker):
    apply_template(kubectl, run(params=PARAMS))
    wait_for_state(kubectl, "Running")
    assert process_jobs(broker) == 2
    kubectl.wait("--for=jsonpath={.status.progress}=2/3", RUN)
    assert process_jobs(broker) == 1
    wait_for_state(kubectl, "Succeeded")
    status = kubectl.get(RUN)["status"]
    assert status["completionTime"]
    assert status["progress"] == "3/3"
    wait_until(lambda: "finalizers" not in kubectl.get(RUN)["metadata"], "the finalizer is removed")
    kubectl("delete", RUN)


@pytest.mark.thorough
def test_failed_child_fails_the_run_which_expires_after_its_ttl(kubectl, operator, broker):
    apply_template(kubectl, run(params=PARAMS, ttlSecondsAfterFinished=5))
    wait_for_state(kubectl, "Running")
    process_jobs(broker, fail=True)
    wait_for_state(kubectl, "Failed")
    kubectl.wait("--for=delete", RUN)


@pytest.mark.thorough
def test_invalid_parameters_are_reported(kubectl, operator):
    apply_template(kubectl, run(params={"dya": "x"}))
    wait_for_state(kubectl, "InvalidParameters")


@pytest.mark.exclusive
@pytest.mark.thorough
def test_deleting_a_run_cancels_its_flow(kubectl, operator, broker):
    apply_template(kubectl, run(params=PARAMS))
    wait_for_state(kubectl, "Running")
    request = flow_service_pb2.BatchGetFlowsRequest(flow_ids=[kubectl.get(RUN)["status"]["flowId"]])
    kubectl("delete", RUN)
    (flow,) = call(broker, "batch_get_flows", request).flows
    assert flow.state == types_pb2.JOB_STATE_CANCELLED


@pytest.mark.thorough
def test_crash_during_submission_starts_one_flow_per_run(kubectl, operator, broker):
    apply_template(kubectl)
    runs = [run(f"run-{number}", params=PARAMS) for number in range(8)]
    kubectl.apply(*runs)
    operator.kill()
    operator.start()
    for manifest in runs:
        wait_for_state(kubectl, "Running", reference(manifest))
    # Each run has two leaves and one root.
    assert [process_jobs(broker) for _ in range(3)] == [16, 8, 0]


def test_crash_before_the_flow_id_is_recorded_does_not_duplicate_the_flow(
    kubectl, start_operator, broker
):
    host, port = broker.url.split(":")
    with closing(Proxy((host, int(port)))) as proxy:
        operator = start_operator(
            broker_address="{}:{}".format(*proxy.address), resync_seconds=3600
        )
        apply_template(kubectl)
        proxy.drop_responses()
        kubectl.apply(run(params=PARAMS))
        wait_until(lambda: process_jobs(broker) == 2, "the broker has created the flow")
        operator.kill()
    before = kubectl.get(RUN)["status"]
    assert kubectl.condition(RUN, "Succeeded")["reason"] == "Pending"
    assert "flowId" not in before

    start_operator()
    wait_for_state(kubectl, "Running")
    assert kubectl.get(RUN)["status"]["submitTime"] == before["submitTime"]
    # Only the root remains. A duplicate flow would add two leaves.
    assert [process_jobs(broker) for _ in range(2)] == [1, 0]
    wait_for_state(kubectl, "Succeeded")


@pytest.mark.thorough
def test_run_that_argo_cd_applied_outlives_its_ttl(kubectl, operator, broker):
    apply_template(kubectl)
    kubectl.apply(
        run(params=PARAMS, ttlSecondsAfterFinished=0), flags=["--field-manager=argocd-controller"]
    )
    wait_for_state(kubectl, "Running")
    assert [process_jobs(broker) for _ in range(2)] == [2, 1]
    wait_until(lambda: "TTLIgnored" in kubectl("get", "events"), "the TTL has expired")
    assert kubectl.condition(RUN, "Succeeded")["status"] == "True"
