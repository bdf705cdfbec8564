"""A pool of SDK workers follows its demand, and lets running jobs finish."""

import pytest

from tests.e2e.kubernetes import pools
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import images, settings

pytestmark = pytest.mark.deployed

POOL = "workerpool/reports"
CODE = """
import asyncio, pathlib, platform
from anvilmq import Anvil, Job

app = Anvil()

@app.job(queue="reports")
async def wait(job: Job, args: None) -> str:
    job.log(platform.node())
    while not pathlib.Path("/tmp/done").exists():
        await asyncio.sleep(0.2)
    return platform.node()
"""


@pytest.mark.thorough
def test_pool_scales_from_zero_to_its_maximum_and_back_during_a_long_job(kubectl):
    mount, volume = (
        {"name": "code", "mountPath": "/app"},
        {"name": "code", "configMap": {"name": "code"}},
    )
    pool = pools.pool(
        "reports",
        image=images.IMAGE,
        app="missing:app",
        concurrency=1,
        replicas={"min": 0, "max": 3, "scaleDownSeconds": 3},
        resources=settings.POD_REQUESTS,
        podTemplate={
            "spec": {
                "containers": [{"name": "worker", "volumeMounts": [mount]}],
                "volumes": [volume],
            }
        },
    )
    code = {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": "code"},
        "data": {"reports.py": CODE},
    }
    kubectl.apply(code, pool)

    def status():
        return kubectl.get(POOL)["status"]

    with pools.connected(kubectl) as app:
        kubectl.wait_for_reason(POOL, "Idle")
        assert not pools.workers(kubectl, "reports")

        wait = app.ref("reports", "wait")
        long_job = wait.add_sync(None)
        kubectl.wait_for_reason(POOL, "WorkerFailed")
        assert "module 'missing' not found" in kubectl.condition(POOL)["message"]
        kubectl.patch(POOL, {"spec": {"app": "reports:app"}})
        wait_until(lambda: pools.log(app, long_job), "the long job has started", timeout=240)
        (first_pod,) = pools.log(app, long_job)

        others = [wait.add_sync(None) for _ in range(4)]
        wait_until(
            lambda: status().get("activeJobs") == status()["readyReplicas"] == 3,
            "three jobs run",
            timeout=240,
        )
        assert (status()["replicas"], status()["demand"]) == (3, 5)

        # Make the Deployment remove the busy pod first, which is the worst case.
        kubectl("annotate", "pod", first_pod, "controller.kubernetes.io/pod-deletion-cost=-1")
        for handle in others:
            handle.cancel_sync()
        wait_until(lambda: status()["replicas"] == 1, "the pool has scaled down")
        kubectl.wait("--for=jsonpath={.metadata.deletionTimestamp}", f"pod/{first_pod}")
        assert long_job.state_sync() == "active"

        kubectl.exec(f"pod/{first_pod}", "touch", "/tmp/done")
        assert long_job.result_sync(timeout=pools.WAIT) == first_pod
        assert pools.stored(app, long_job).starts == 1
        kubectl.wait_for_reason(POOL, "Idle")
        wait_until(lambda: not pools.workers(kubectl, "reports"), "every worker has exited")
    wait_until(
        lambda: "scaled from 1 to 0 replicas" in kubectl("events", f"--for={POOL}"),
        "the pool has an Event",
    )
