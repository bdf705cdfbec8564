"""Pod jobs survive the loss of their runner, their broker and their pod. ANVILMQ_TEST_POD_JOBS sets
their number.
"""

import json
import os

import pytest

from anvilmq_proto.v1.types_pb2 import JOB_STATE_ACTIVE
from tests.e2e.kubernetes import pools
from tests.e2e.kubernetes.pools import JOB_PODS, container, pod_handler
from tests.e2e.kubernetes.resources import POD
from tests.e2e.kubernetes.signals import kill_container
from tests.e2e.kubernetes.waiting import wait_until

pytestmark = [pytest.mark.deployed, pytest.mark.exclusive]

JOBS = int(os.environ.get("ANVILMQ_TEST_POD_JOBS", "4"))
POOL = "workerpool/batch"
RUNNER = "deployment/anvilmq-pool-batch"
# Each pod holds its job's lock until it exits, and takes a while to stop, so any overlap is
# recorded.
SCRIPT = """
exec 9> /shared/$ANVILMQ_JOB_ID.lock
flock -n 9 || echo $ANVILMQ_JOB_ID >> /shared/overlaps
echo $ANVILMQ_JOB_ID >> /shared/starts
trap 'sleep 12; exit 143' TERM
echo before
until [ -e /shared/finish ]; do sleep 3; done
echo after
"""
MOUNTS = [{"name": "shared", "mountPath": "/shared"}]
SHARING = {
    "volumes": [{"name": "shared", "persistentVolumeClaim": {"claimName": "shared"}}],
    "securityContext": {"fsGroup": 65532},
}
CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}


@pytest.mark.timeout(900)
def test_pod_jobs_survive_disruptions_without_overlapping(kubectl):
    handler = pod_handler("work", container(SCRIPT, volumeMounts=MOUNTS), spec=SHARING)
    observer = {
        "containers": [container("trap exit TERM; sleep 900 & wait", volumeMounts=MOUNTS)],
        **SHARING,
    }
    kubectl.wait("--for=create", "serviceaccount/default")
    kubectl.apply(
        {
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": {"name": "shared"},
            "spec": CLAIM,
        },
        {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "observer"}, "spec": observer},
        pools.pool("batch", handlers=[handler], concurrency=JOBS + 1),
    )

    def recorded(name):
        return kubectl.exec("pod/observer", "cat", f"/shared/{name}").stdout.split()

    def wait_for_adoption(starts):
        wait_until(
            lambda: all(job.starts >= starts and job.state == JOB_STATE_ACTIVE for job in jobs()),
            "adoption",
            240,
        )

    with pools.connected(kubectl) as app:
        work = app.ref("batch", "work")

        def jobs():
            return [pools.stored(app, handle) for handle in handles]

        *handles, cancelled = (work.add_sync(None) for _ in range(JOBS + 1))
        wait_until(lambda: len(recorded("starts")) == JOBS + 1, "every pod is running", timeout=400)

        # Kill the runner, and keep it down until a job has been cancelled.
        (runner,) = pools.workers(kubectl, "batch")
        kubectl("annotate", POOL, "anvilmq.io/reconcile=paused")
        kubectl.wait_for_reason(POOL, "Paused", type="Reconciling")
        kill_container(kubectl, f"pod/{runner['metadata']['name']}")
        kubectl("scale", RUNNER, "--replicas=0")
        kubectl.wait("--for=delete", f"pod/{runner['metadata']['name']}")
        cancelled.cancel_sync()
        wait_until(lambda: cancelled.state_sync() == "cancelled", "the job is cancelled")
        assert kubectl.list("pods", f"{JOB_PODS}={cancelled.id}")
        kubectl("annotate", POOL, "anvilmq.io/reconcile-")
        wait_for_adoption(starts=2)

        # After a second crash, other workers would receive these jobs one at a time.
        (runner,) = pools.workers(kubectl, "batch")
        kill_container(kubectl, f"pod/{runner['metadata']['name']}")
        wait_for_adoption(starts=3)

        kubectl("delete", POD)
        kubectl.wait("--for=create", POD)
        kubectl.wait("--for=condition=Ready", POD)

        (victim,) = kubectl.list("pods", f"{JOB_PODS}={handles[0].id}")
        name = victim["metadata"]["name"]
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        path = f"/api/v1/namespaces/{kubectl.namespace}/pods/{name}/eviction"
        kubectl("create", "--raw", path, "-f", "-", stdin=json.dumps(eviction))

        kubectl.patch(POOL, {"spec": {"env": [{"name": "VERSION", "value": "2"}]}})
        wait_for_adoption(starts=4)
        wait_until(
            lambda: recorded("starts").count(handles[0].id) == 2,
            "the evicted pod is replaced",
            timeout=240,
        )
        wait_until(
            lambda: not kubectl.list("pods,jobs", f"{JOB_PODS}={cancelled.id}"),
            "the cancelled pod is gone",
        )

        kubectl.exec("pod/observer", "touch", "/shared/finish")
        for handle in handles:
            handle.result_sync(timeout=pools.WAIT)
        assert {job.attempt for job in jobs()} == {1}
        assert recorded("overlaps") == []
        assert sorted(recorded("starts")) == sorted(
            handle.id for handle in (*handles, cancelled, handles[0])
        )
        for handle in handles[1:]:
            assert [line for line in pools.log(app, handle) if line in ("before", "after")] == [
                "before",
                "after",
            ]
