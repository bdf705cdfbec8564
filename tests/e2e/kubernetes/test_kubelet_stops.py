"""A pod that a real kubelet evicts or rejects never completes its job."""

import json
from contextlib import contextmanager

import pytest

from anvilmq import errors
from tests.e2e.kubernetes import pools
from tests.e2e.kubernetes.pools import JOB_PODS, container, pod_handler
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import lifecycle, settings
from tools.cluster.kubectl import Kubectl

pytestmark = [pytest.mark.deployed, pytest.mark.thorough, pytest.mark.timeout(900)]

NODE = f"{settings.CLUSTER_NAME}-control-plane"
KUBELET_CONFIG = "/var/lib/kubelet/config.yaml"
GIB = 1 << 30
SCRATCH = [{"name": "scratch", "mountPath": "/scratch"}]
WORK = "trap 'exit 0' TERM; echo ready; until [ -e /scratch/done ]; do sleep 0.2; done; echo done"


def lines(app, handle, ending):
    return sum(line.endswith(ending) for line in pools.log(app, handle))


def create_file(kubectl, handle, path):
    """Create a file in the job's pod. A kubelet that has just restarted refuses commands."""
    (pod,) = pools.unfinished_pods(kubectl, f"{JOB_PODS}={handle.id}")
    command = ("exec", pod["metadata"]["name"], "--container=main", "--", "touch", path)
    wait_until(lambda: kubectl.run(*command).returncode == 0, f"{path} is created", 120)


def on_node(script):
    lifecycle.select_engine()("exec", NODE, "sh", "-c", script)


@contextmanager
def eviction_after_using(margin_bytes):
    """Make the kubelet evict pods once this much more of the node's memory is in use."""
    summary = json.loads(Kubectl()("get", f"--raw=/api/v1/nodes/{NODE}/proxy/stats/summary"))
    threshold = summary["node"]["memory"]["availableBytes"] - margin_bytes
    edit = (
        f's/^evictionHard:/&\\n  memory.available: "{threshold}"/; '
        "s/^evictionPressureTransitionPeriod:.*/evictionPressureTransitionPeriod: 5s/"
    )
    restart = "kill $(pidof kubelet)"
    on_node(f"sed -i.saved '{edit}' {KUBELET_CONFIG} && {restart}")
    try:
        wait_until(lambda: str(threshold) in kubelet_config(), "the kubelet restarts", 120)
        yield
    finally:
        on_node(f"mv {KUBELET_CONFIG}.saved {KUBELET_CONFIG} && {restart}")


def kubelet_config():
    return Kubectl().run("get", f"--raw=/api/v1/nodes/{NODE}/proxy/configz").stdout


@pytest.mark.exclusive
def test_pod_that_is_evicted_for_node_pressure_is_replaced_despite_exit_code_0(kubectl):
    # The sidecar delays the final phase, so the kubelet dates the eviction after the exit.
    sidecar = container("trap '' TERM; sleep 900", "proxy", restartPolicy="Always")
    volumes = [{"name": "scratch", "emptyDir": {"medium": "Memory"}}]
    spec = {"volumes": volumes, "initContainers": [sidecar]}
    fill = "dd if=/dev/zero of=/scratch/ballast bs=1M count=2048"
    script = f"(until [ -e /scratch/fill ]; do sleep 0.2; done; {fill}) & {WORK}"
    handler = pod_handler("work", container(script, volumeMounts=SCRATCH), spec=spec)
    kubectl.apply(pools.pool("batch", handlers=[handler]))
    with pools.connected(kubectl) as app:
        handle = app.ref("batch", "work").add_sync(None, max_attempts=1)
        wait_until(lambda: lines(app, handle, "ready") == 1, "the pod is running", timeout=400)
        with eviction_after_using(GIB):
            create_file(kubectl, handle, "/scratch/fill")
            wait_until(
                lambda: lines(app, handle, "ready") == 2 or handle.state_sync() != "active",
                "the pod is replaced, or the job has ended",
                timeout=400,
            )
            assert handle.state_sync() == "active"
            assert any("TerminationByKubelet" in line for line in pools.log(app, handle))
            create_file(kubectl, handle, "/scratch/done")
            handle.result_sync(timeout=pools.WAIT)
        assert lines(app, handle, "done") == 1
        assert pools.stored(app, handle).attempt == 1


def test_pod_that_exceeds_its_storage_limit_fails_despite_exit_code_0(kubectl):
    script = f"dd if=/dev/zero of=/scratch/ballast bs=1M count=20; {WORK}"
    volumes = [{"name": "scratch", "emptyDir": {"sizeLimit": "10Mi"}}]
    handler = pod_handler(
        "work", container(script, volumeMounts=SCRATCH), spec={"volumes": volumes}
    )
    kubectl.apply(pools.pool("batch", handlers=[handler]))
    with pools.connected(kubectl) as app:
        handle = app.ref("batch", "work").add_sync(None, max_attempts=1)
        with pytest.raises(errors.JobFailed, match=r"Evicted: .*exceeds the limit"):
            handle.result_sync(timeout="600s")


def test_pod_that_its_node_rejects_uses_no_attempt(kubectl):
    # The name of the node bypasses the scheduler, so the kubelet finds that the label is missing.
    label = f"test.anvilmq.io/{kubectl.namespace}"
    spec = {"nodeName": NODE, "nodeSelector": {label: "yes"}}
    handler = pod_handler("work", container("echo done"), spec=spec, maxDisruptions=100)
    kubectl.apply(pools.pool("batch", handlers=[handler]))
    with pools.connected(kubectl) as app:
        handle = app.ref("batch", "work").add_sync(None, max_attempts=1)
        wait_until(
            lambda: any("rejected by its node" in line for line in pools.log(app, handle)),
            "the pod is rejected",
            timeout=400,
        )
        kubectl("label", "node", NODE, f"{label}=yes")
        try:
            handle.result_sync(timeout=pools.WAIT)
        finally:
            kubectl("label", "node", NODE, f"{label}-")
        assert lines(app, handle, "done") == 1
        assert pools.stored(app, handle).attempt == 1
