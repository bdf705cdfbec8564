"""A pod that its kubelet evicts or rejects never counts as finished.

tests/e2e/kubernetes/test_kubelet_stops.py checks that a real kubelet sends these statuses.
"""

import pytest

from anvilmq import errors
from anvilmq_pods import attempt
from tests.e2e.processes.operator_ import runner_rig
from tests.e2e.processes.operator_.runner_rig import WAIT

broker, rig = runner_rig.broker, runner_rig.rig

CONTAINER = {"name": "main", "image": "example"}
STORAGE_LIMITS = {
    "container": {
        "containers": [CONTAINER | {"resources": {"limits": {"ephemeral-storage": "1Mi"}}}]
    },
    "volume": {
        "containers": [CONTAINER],
        "volumes": [{"name": "scratch", "emptyDir": {"sizeLimit": "1Mi"}}],
    },
}
REJECTED = {
    "phase": "Failed",
    "reason": "OutOfcpu",
    "message": "Pod was rejected: Node didn't have enough resource: cpu",
}


def exited(code):
    ended = {"exitCode": code, "finishedAt": "2020-01-01T00:00:00Z", "message": "7"}
    return {
        "phase": "Failed" if code else "Succeeded",
        "containerStatuses": [{"name": "main", "state": {"terminated": ended}}],
    }


def evicted_by_node(code):
    """The kubelet adds the condition together with the final phase, after the container's exit."""
    condition = {
        "type": "DisruptionTarget",
        "status": "True",
        "reason": "TerminationByKubelet",
        "lastTransitionTime": "2020-01-01T00:00:02Z",
    }
    return exited(code) | {"conditions": [condition]}


def finish(rig, job, status, spec=None, eviction=None):
    name = job["metadata"]["name"]
    labels = job["metadata"]["labels"] | {attempt.JOB_NAME: name}
    pod = {
        "metadata": {"name": f"{name}-pod", "labels": labels},
        "spec": spec or {"containers": [CONTAINER]},
        "status": status,
    }
    live = rig.api.put("Pod", pod)
    if eviction:
        subject = {"kind": "Pod", "uid": live["metadata"]["uid"]}
        event = {"involvedObject": subject, "reason": "Evicted", "message": eviction}
        rig.api.put("Event", {"metadata": {"name": "eviction"}} | event)
    outcome = "Complete" if status["phase"] == "Succeeded" else "Failed"
    rig.api.put("Job", job | {"status": {"conditions": [{"type": outcome, "status": "True"}]}})


@pytest.mark.parametrize(
    "status",
    [evicted_by_node(0), evicted_by_node(143), REJECTED],
    ids=["exits with 0", "exits with 143", "rejected"],
)
async def test_pod_that_its_node_stops_is_replaced_without_using_an_attempt(rig, status):
    async with rig.runner():
        handle = await rig.add(None, max_attempts=1)
        first = await rig.next_job()
        finish(rig, first, status)
        rig.complete(await rig.next_job(first), "done")
        assert await handle.result(timeout=WAIT) == "done"


async def test_pod_that_is_always_rejected_fails_with_the_reason_of_its_node(rig):
    async with rig.runner(max_disruptions=1):
        handle = await rig.add(None, max_attempts=1)
        first = await rig.next_job()
        finish(rig, first, REJECTED)
        finish(rig, await rig.next_job(first), REJECTED)
        with pytest.raises(errors.JobFailed, match=r"rejected by its node \(OutOfcpu: .* cpu\)"):
            await handle.result(timeout=WAIT)


@pytest.mark.parametrize("limit", STORAGE_LIMITS)
async def test_eviction_for_a_storage_limit_fails_the_attempt_despite_exit_code_0(rig, limit):
    async with rig.runner():
        handle = await rig.add(None, max_attempts=1)
        job = await rig.next_job()
        finish(rig, job, exited(0), STORAGE_LIMITS[limit], eviction="Usage exceeds the limit.")
        with pytest.raises(errors.JobFailed, match="Evicted: Usage exceeds the limit"):
            await handle.result(timeout=WAIT)


async def test_pod_within_its_storage_limit_completes_its_job(rig):
    async with rig.runner():
        handle = await rig.add(None, max_attempts=1)
        finish(rig, await rig.next_job(), exited(0), STORAGE_LIMITS["container"])
        assert await handle.result(timeout=WAIT) == 7


async def test_success_of_a_pod_without_a_storage_limit_needs_no_events(rig):
    async with rig.runner():
        rig.api.fail(503, times=1_000_000, kind="Event")
        handle = await rig.add(None, max_attempts=1)
        finish(rig, await rig.next_job(), exited(0))
        assert await handle.result(timeout=WAIT) == 7
