"""A deleted pod is replaced, whatever its exit code, unless it had already exited."""

import time

import pytest

from anvilmq_pods.pod_status import container_state
from tests.e2e.kubernetes import pools
from tests.e2e.kubernetes.pools import JOB_PODS, container, pod_handler
from tests.e2e.kubernetes.waiting import wait_until

pytestmark = [pytest.mark.deployed, pytest.mark.thorough]

# The sidecar stops slowly, so the kubelet removes the pod seconds after its main container exits.
SIDECAR = container("trap 'sleep 3; exit' TERM; sleep 900 & wait", "proxy", restartPolicy="Always")


@pytest.mark.timeout(600)
@pytest.mark.parametrize("code", [0, 143])
def test_deleted_pod_is_replaced_without_using_an_attempt(kubectl, code):
    main = container(f"trap 'exit {code}' TERM; echo ready; sleep 900 & wait")
    handler = pod_handler("work", main, spec={"initContainers": [SIDECAR]})
    kubectl.apply(pools.pool("batch", handlers=[handler]))
    with pools.connected(kubectl) as app:
        handle = app.ref("batch", "work").add_sync(None, max_attempts=1)

        def started_pods():
            return sum(line.endswith("ready") for line in pools.log(app, handle))

        wait_until(lambda: started_pods() == 1, "the pod is running", timeout=400)
        kubectl("delete", "pods", f"--selector={JOB_PODS}={handle.id}")
        wait_until(
            lambda: started_pods() == 2 or handle.state_sync() != "active",
            "the pod is replaced, or the job has ended",
            timeout=180,
        )
        assert handle.state_sync() == "active"
        assert pools.stored(app, handle).attempt == 1


@pytest.mark.timeout(600)
def test_pod_that_is_deleted_after_its_success_is_not_repeated(kubectl):
    sidecar = container("trap '' TERM; sleep 900", "proxy", restartPolicy="Always")
    handler = pod_handler(
        "work",
        container("sleep 2; echo 7"),
        spec={"initContainers": [sidecar]},
        resultFrom="LastLine",
    )
    kubectl.apply(pools.pool("batch", handlers=[handler]))
    with pools.connected(kubectl) as app:
        handle = app.ref("batch", "work").add_sync(None, max_attempts=1)
        selector = f"{JOB_PODS}={handle.id}"

        def has_exited():
            return any(
                "terminated" in container_state(pod, "main")
                for pod in kubectl.list("pods", selector)
            )

        wait_until(has_exited, "the main container has exited", timeout=400)
        time.sleep(1)  # Kubernetes records the exit and the deletion in whole seconds.
        kubectl("delete", "pods", f"--selector={selector}")
        wait_until(lambda: handle.state_sync() != "active", "the job has ended", timeout=180)
        assert handle.result_sync() == 7
        assert sum(line.endswith("7") for line in pools.log(app, handle)) == 1
