"""One FlowTemplate with inline pods removes its test environment however a run ends."""

import json

import pytest

from anvilmq_proto.v1 import types_pb2
from tests.e2e.kubernetes import pools
from tests.e2e.kubernetes.plugin import anvilmq, jobs_of
from tests.e2e.kubernetes.resources import resource
from tests.e2e.kubernetes.waiting import wait_until

pytestmark = [pytest.mark.deployed, pytest.mark.thorough]

# The environment is a directory on a volume.
CREATE = 'mkdir "/work/$RUN"'
TEST = 'test -d "/work/$RUN" && test "$RUN" != failure && exec sleep 900'
DESTROY = """rmdir "/work/$RUN" && removed=true || removed=false
printf '["%s", %s]' "$STATE" $removed > /dev/termination-log"""
OUTCOMES = {
    "failure": ("failed", "CHILD_FAILED"),
    "cancel": ("cancelled", "CANCEL_REQUESTED"),
    "deletion": ("cancelled", "CANCEL_REQUESTED"),
    "timeout": ("failed", "DEADLINE_EXCEEDED"),
}


def step(name, script, state="", **fields):
    container = pools.container(script) | {
        "env": [
            {"name": "RUN", "value": "$(data.run)"},
            {"name": "STATE", "value": "$(data.state)"},
        ],
        "volumeMounts": [{"name": "work", "mountPath": "/work"}],
    }
    volumes = [{"name": "work", "persistentVolumeClaim": {"claimName": "environments"}}]
    spec = {"securityContext": {"fsGroup": 1000}, "terminationGracePeriodSeconds": 1}
    pod = {"spec": spec | {"containers": [container], "volumes": volumes}}
    return {
        "name": name,
        "job": {"pod": pod, "data": {"run": "$(params.run)", "state": state}, "maxAttempts": 1},
        **fields,
    }


def manifests():
    claim = {
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {"name": "environments"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}},
    }
    spec = {
        "params": [{"name": "run"}],
        "steps": [step("create", CREATE), step("test", TEST, dependsOn=["create"])],
        "finally": [step("destroy", DESTROY, "$(flow.state)")],
    }
    return claim, resource("FlowTemplate", "suite", spec)


def start(kubectl, name):
    kubectl.apply(
        resource("FlowRun", name, {"templateRef": {"name": "suite"}, "params": {"run": name}})
    )
    kubectl.wait("--for=jsonpath={.status.flowId}", f"flowrun/{name}")
    return kubectl.get(f"flowrun/{name}")["status"]["flowId"]


def test_environment_is_removed_after_a_failure_a_timeout_a_cancellation_and_a_deletion(kubectl):
    kubectl.apply(*manifests())
    with pools.connected(kubectl) as app:
        flows = {name: start(kubectl, name) for name in ("failure", "cancel", "deletion")}
        for flow_id in flows.values():
            wait_until(
                lambda flow_id=flow_id: jobs_of(app, flow_id)["test"].started_at_ms,
                "the tests start",
                300,
            )
        # Only the last run gets a deadline, so that a slow start cannot change how the others end.
        kubectl.patch("flowtemplate/suite", {"spec": {"timeoutSeconds": 15}})
        flows["timeout"] = start(kubectl, "timeout")
        anvilmq(kubectl, f"flow cancel {flows['cancel']}")
        kubectl("delete", "flowrun/deletion")
        for name, flow_id in flows.items():
            wait_until(
                lambda flow_id=flow_id: jobs_of(app, flow_id)[""].finished_at_ms,
                f"run {name} finishes",
                300,
            )
            jobs, (state, reason) = jobs_of(app, flow_id), OUTCOMES[name]
            assert types_pb2.FinishReason.Name(jobs[""].finish_reason) == f"FINISH_REASON_{reason}"
            seen, removed = json.loads(anvilmq(kubectl, f"job wait {jobs['destroy'].job_id}"))
            assert (seen, jobs["destroy"].attempt) == (state, 1)
            # On a busy machine, the deadline can pass before the environment exists.
            assert removed or jobs["create"].state != types_pb2.JOB_STATE_COMPLETED
    kubectl.wait(
        "--for=condition=Succeeded=False", "flowrun/failure", "flowrun/cancel", "flowrun/timeout"
    )
