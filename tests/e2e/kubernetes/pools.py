"""Builders for WorkerPools, and an SDK connection to a namespace's broker."""

import base64
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from anvilmq import Anvil
from anvilmq.handles import Handle
from anvilmq_proto.v1 import job_service_pb2, types_pb2
from tests.e2e.kubernetes.resources import ADMIN, BROKER, POD, resource
from tests.e2e.kubernetes.waiting import wait_until
from tests.support.broker_process import free_ports
from tools.cluster import images
from tools.cluster.examples import RESTRICTED
from tools.cluster.kubectl import Kubectl, Object

WAIT = "240s"
JOB_PODS = "anvilmq.io/job-id"


def pool(name: str, **spec: object) -> Object:
    """Return a WorkerPool for the queue with the same name."""
    return resource("WorkerPool", name, {"queues": [name], **spec})


def container(script: str, name: str = "main", **fields: object) -> Object:
    """Return a container that runs a shell script in the stock image."""
    resources = {"requests": {"cpu": "5m"}}
    base: Object = {
        "name": name,
        "image": images.STOCK,
        "securityContext": RESTRICTED,
        "resources": resources,
    }
    return base | {"command": ["sh", "-c", script], **fields}


def pod_handler(
    name: str, *containers: Object, spec: Object | None = None, **options: object
) -> Object:
    return {
        "name": name,
        "pod": {"spec": {"containers": list(containers), **(spec or {})}},
        **options,
    }


def workers(kubectl: Kubectl, name: str) -> Sequence[Object]:
    """Return the pool's worker or runner pods, including those that are terminating."""
    return kubectl.list("pods", f"anvilmq.io/pool={name},app.kubernetes.io/component=worker")


def unfinished_pods(kubectl: Kubectl, selector: str) -> Sequence[Object]:
    """Return the pods that may be running. A deleted pod's object remains for a while after its
    containers end.
    """
    return [
        pod
        for pod in kubectl.list("pods", selector)
        if pod["status"]["phase"] not in ("Succeeded", "Failed")
    ]


def only_pod(kubectl: Kubectl, selector: str) -> Object:
    """Return a Deployment's single pod, once the pod that it replaced is gone. A rollout does not
    wait for that.
    """
    wait_until(lambda: len(kubectl.list("pods", selector)) == 1, "the replaced pod is gone", 240)
    (pod,) = kubectl.list("pods", selector)
    return pod


def allow_any_pod(kubectl: Kubectl) -> None:
    """Stop enforcing the restricted Pod Security Standard, as in a default namespace."""
    kubectl("label", "namespace", kubectl.namespace, "pod-security.kubernetes.io/enforce-")


@contextmanager
def connected(kubectl: Kubectl, target: str = POD, token: str = "") -> Iterator[Anvil]:
    """Provide an app, by default with the admin token. Its forwarded port is reopened if the broker
    restarts.
    """
    kubectl.wait("--for=create", BROKER)
    kubectl.wait("--for=condition=Ready", BROKER)
    token = token or base64.b64decode(kubectl.get(ADMIN)["data"]["token"]).decode()
    (port,), stop, opened = free_ports(1), threading.Event(), threading.Event()

    def forward() -> None:
        while not stop.is_set():
            with kubectl.popen(
                "port-forward", target, f"{port}:50051", "--address=127.0.0.1"
            ) as process:
                if process.stdout and process.stdout.readline():
                    opened.set()
                while not stop.wait(0.2) and process.poll() is None:
                    pass

    thread = threading.Thread(target=forward)
    thread.start()
    try:
        assert opened.wait(120), "the broker's port was not forwarded"
        with Anvil(f"127.0.0.1:{port}", token=token) as app:
            yield app
    finally:
        stop.set()
        thread.join()


def stored(app: Anvil, handle: Handle[Any]) -> types_pb2.Job:
    """Return the broker's full record of a job."""
    request = job_service_pb2.GetJobRequest(job_id=handle.id, view=types_pb2.JOB_VIEW_FULL)
    return app.client.call(job_service_pb2.GetJobResponse, request, timeout_s=60).result().job


def log(app: Anvil, handle: Handle[Any]) -> list[str]:
    request = job_service_pb2.ListJobLogsRequest(job_id=handle.id, page_size=1000)
    response = app.client.call(job_service_pb2.ListJobLogsResponse, request, timeout_s=60).result()
    return [line.line for line in response.lines]
