"""A pool of SDK workers follows its demand, and lets running jobs finish."""

import pytest

from tests.e2e.kubernetes import pools
from tests.e2e.kubernetes.resources import BROKER, POD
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


def apply_pool(kubectl, **spec):
    """Apply a pool with the code of the job `wait`. Each worker has one slot."""
    mount = {"name": "code", "mountPath": "/app"}
    volume = {"name": "code", "configMap": {"name": "code"}}
    pod = {"containers": [{"name": "worker", "volumeMounts": [mount]}], "volumes": [volume]}
    pool = pools.pool(
        "reports",
        image=images.IMAGE,
        concurrency=1,
        resources=settings.POD_REQUESTS,
        podTemplate={"spec": pod},
        **spec,
    )
    code = {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": "code"},
        "data": {"reports.py": CODE},
    }
    kubectl.apply(code, pool)


@pytest.mark.thorough
def test_pool_scales_from_zero_to_its_maximum_and_back_during_a_long_job(kubectl):
    apply_pool(kubectl, app="missing:app", replicas={"min": 0, "max": 3, "scaleDownSeconds": 3})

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


@pytest.mark.thorough
@pytest.mark.timeout(900)
def test_new_worker_returns_the_quota_of_the_broker_and_the_busy_one_continues(kubectl):
    def set_replicas(count):
        kubectl.patch(POOL, {"spec": {"replicas": {"min": count, "max": count}}})

    kubectl("create", "quota", "team", "--hard=pods=2")
    apply_pool(kubectl, app="reports:app", replicas={"min": 1, "max": 1})
    with pools.connected(kubectl) as app:
        job = app.ref("reports", "wait").add_sync(None)
        (busy_pod,) = wait_until(lambda: pools.log(app, job), "the job has started", timeout=240)

    # A drain opens the same gap, but only for a moment.
    kubectl.patch(BROKER, {"spec": {"suspend": True}})
    wait_until(lambda: not kubectl.exists(POD), "the broker has stopped")
    set_replicas(2)
    wait_until(lambda: len(pools.workers(kubectl, "reports")) == 2, "a worker has the quota")
    # Make the busy pod the first that the Deployment would remove, which is the worst case.
    kubectl("annotate", "pod", busy_pod, "controller.kubernetes.io/pod-deletion-cost=-1")
    kubectl.wait("--for=jsonpath={.status.phase}=Running", "pods", "--all")
    kubectl.patch(BROKER, {"spec": {"suspend": False}})

    kubectl.wait("--for=condition=Ready", BROKER, timeout=300)
    kubectl.wait("--for=jsonpath={.spec.replicas}=2", "deployment/anvilmq-pool-reports")
    assert "no room for the broker's pod" in kubectl("events", f"--for={POOL}")
    assert "deletionTimestamp" not in kubectl.get(f"pod/{busy_pod}")["metadata"]
    kubectl.exec(f"pod/{busy_pod}", "touch", "/tmp/done")
    with pools.connected(kubectl) as app:
        handle = app.handle(job.id)
        assert handle.result_sync(timeout=pools.WAIT) == busy_pod
        assert pools.stored(app, handle).starts == 1
