"""Run a schedule and a worker on the cluster, and show the worker's log until interrupted."""

from tools.cluster import chart, examples
from tools.cluster.commands import progress


def run() -> None:
    kubectl = chart.create_namespace("demo")
    try:
        progress("Applying scheduler.yaml and worker-deployment.yaml, with a report every two seconds")
        kubectl.apply(*examples.schedulers(), *examples.worker())
        kubectl.wait("--for=condition=Ready", examples.SCHEDULER)
        kubectl.wait_for_rollout(examples.WORKER)
        print(kubectl("get", "anvilmq,pods,pvc"), flush=True)
        progress("Following the worker's log. Press Ctrl-C to stop.")
        with kubectl.popen("logs", "--follow", examples.WORKER) as process:
            for line in process.stdout or ():
                print(line, end="", flush=True)
    finally:
        kubectl("delete", "namespace", kubectl.namespace)
