"""The kernel kills a pod for its memory, and memoryGrowth gives the next attempt more."""

import pytest

from anvilmq import JobFailed
from anvilmq_proto.v1.types_pb2 import JOB_STATE_DELAYED
from tests.e2e.kubernetes import plugin, pools, resources
from tests.e2e.kubernetes.waiting import wait_until

pytestmark = [pytest.mark.deployed, pytest.mark.timeout(900)]

USE_200_MIB = """
import os
data = b"x" * (200 << 20)
open("/tmp/result", "w").write(os.environ["LIMIT"])
"""


def hungry_job(maximum, **options):
    limit = {"resourceFieldRef": {"resource": "limits.memory", "divisor": "1Mi"}}
    container = pools.container(
        "",
        command=["python3", "-c", USE_200_MIB],
        env=[{"name": "LIMIT", "valueFrom": limit}],
        resources={"requests": {"cpu": "5m", "memory": "32Mi"}, "limits": {"memory": "64Mi"}},
        terminationMessagePath="/tmp/result",
    )
    return {
        "pod": {"spec": {"containers": [container]}},
        "memoryGrowth": {"max": maximum},
        "backoff": {"type": "Fixed", "delaySeconds": 1},
        **options,
    }


def test_later_attempt_completes_after_a_restart_of_the_runner_and_the_growth_is_limited(kubectl):
    slow_retry = {"type": "Fixed", "delaySeconds": 3_600}
    loop = {"name": "items", "forEach": [1], "job": hungry_job("100Mi", maxAttempts=3)}
    kubectl.apply(
        resources.broker(),
        resources.scheduler("grows", jobTemplate=hungry_job("1Gi", backoff=slow_retry)),
        resources.resource("FlowTemplate", "capped", {"steps": [loop]}),
    )
    kubectl.wait("--for=condition=Ready", "jobscheduler/grows", "flowtemplate/capped")
    with pools.connected(kubectl) as app:
        grows = app.handle(plugin.anvilmq(kubectl, "schedule run grows -o name"))

        def awaits_retry(attempt):
            job = pools.stored(app, grows)
            return (job.state, job.attempt) == (JOB_STATE_DELAYED, attempt)

        wait_until(lambda: awaits_retry(1), "the first attempt has failed", 240)
        kubectl("delete", "pods", "--selector=app.kubernetes.io/component=worker")
        grows.promote_sync()
        wait_until(lambda: awaits_retry(2), "the second attempt has failed", 240)
        grows.promote_sync()
        assert grows.result_sync(timeout=pools.WAIT) == 256
        first, second = (item.error.message for item in pools.stored(app, grows).attempts[:2])
        assert "had 64Mi, and a retry gets 128Mi" in first
        assert "had 128Mi, and a retry gets 256Mi" in second

        with pytest.raises(JobFailed, match=r"had 100Mi, and memoryGrowth\.max allows no more"):
            app.run_template_sync("capped").result_sync(timeout=pools.WAIT)


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("kind", "spec", "cause"),
    [
        (
            "LimitRange",
            {"limits": [{"type": "Container", "max": {"memory": "100Mi"}}]},
            "maximum memory usage per Container is 100Mi",
        ),
        (
            "ResourceQuota",
            {"hard": {"limits.memory": "100Mi"}, "scopes": ["Terminating"]},
            "exceeded quota",
        ),
    ],
)
def test_larger_pod_that_the_namespace_refuses_has_a_clear_reason(kubectl, kind, spec, cause):
    job = hungry_job("1Gi")
    job["pod"]["spec"]["activeDeadlineSeconds"] = 600  # This puts the pod in the quota's scope.
    kubectl.apply(resources.broker(), resources.scheduler("grows", jobTemplate=job))
    kubectl.wait("--for=condition=Ready", "jobscheduler/grows", "workerpool/anvilmq-runner")
    kubectl.apply({"apiVersion": "v1", "kind": kind, "metadata": {"name": "small"}, "spec": spec})
    with pools.connected(kubectl) as app:
        handle = app.handle(plugin.anvilmq(kubectl, "schedule run grows -o name"))

        def is_explained():
            message = pools.stored(app, handle).blocked.message
            return cause in message and "a limit of 128Mi; if that is too much" in message

        wait_until(is_explained, "the job names the cause and the growth", 240)
