"""Run a graph, a schedule and a worker on the cluster, and show the worker's log until interrupted."""

import subprocess
import sys
from pathlib import Path

from tools.cluster import chart, examples, settings
from tools.cluster.commands import progress
from tools.cluster.kubectl import Kubectl


def run() -> None:
    kubectl = chart.create_namespace("demo")
    try:
        progress("Applying scheduler.yaml and worker-deployment.yaml, with a report every two seconds")
        kubectl.apply(*examples.schedulers(), *examples.worker())
        kubectl.wait("--for=condition=Ready", examples.SCHEDULER)
        kubectl.wait_for_rollout(examples.WORKER)
        _run_graph(kubectl)
        print(kubectl("get", "anvilmq,pods,pvc"), flush=True)
        progress("Following the worker's log. Press Ctrl-C to stop.")
        with kubectl.popen("logs", "--follow", examples.WORKER) as process:
            for line in process.stdout or ():
                print(line, end="", flush=True)
    finally:
        kubectl("delete", "namespace", kubectl.namespace)


def _run_graph(kubectl: Kubectl) -> None:
    progress("Running graph.yaml, in which each step is a pod, and approving it")
    kubectl.apply(*examples.graph())
    kubectl.wait("--for=condition=Ready", "jobscheduler/nightly-sales")
    flow_id = _plugin(kubectl, "schedule", "run", "nightly-sales").strip()
    _plugin(kubectl, "flow", "approve", flow_id, "approve")
    print(_plugin(kubectl, "flow", "watch", flow_id), flush=True)


def _plugin(kubectl: Kubectl, *arguments: str) -> str:
    plugin = Path(sys.executable).with_name("kubectl-anvilmq")
    command = [
        str(plugin),
        f"--context=kind-{settings.CLUSTER_NAME}",
        "-n",
        kubectl.namespace,
        *arguments,
        "--timeout=5m",
    ]
    return subprocess.run(command, env=settings.environment(), stdout=subprocess.PIPE, text=True, check=True).stdout
