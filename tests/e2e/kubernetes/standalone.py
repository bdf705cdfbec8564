"""Manifests that run the broker and worker images without the operator."""

from typing import Any, Final

from tools.cluster import images, settings
from tools.cluster.kubectl import Kubectl, Object

APP: Final = """
import asyncio
from anvilmq import Anvil, Job

app = Anvil()

@app.job(queue="reports")
async def report(job: Job, args: dict) -> str:
    print(f"report {job.id} attempt {job.attempt} {args}", flush=True)
    return f"report for {args['tenant']}"

@app.job(queue="slow")
async def slow(job: Job, args: float) -> int:
    print(f"started {job.id}", flush=True)
    await asyncio.sleep(args)
    print(f"finished {job.id}", flush=True)
    return job.attempt
"""
_CONTAINER: Final[dict[str, Any]] = {
    "imagePullPolicy": "Never",
    "resources": settings.POD_REQUESTS,
    "securityContext": {
        "allowPrivilegeEscalation": False,
        "readOnlyRootFilesystem": True,
        "capabilities": {"drop": ["ALL"]},
    },
}
_POD: Final[dict[str, Any]] = {
    "automountServiceAccountToken": False,
    "enableServiceLinks": False,
    "securityContext": {
        "runAsNonRoot": True,
        "runAsUser": 65532,
        "runAsGroup": 65532,
        "fsGroup": 65532,
        "fsGroupChangePolicy": "OnRootMismatch",
        "seccompProfile": {"type": "RuntimeDefault"},
    },
}


def broker(size: str = "1Gi") -> list[Object]:
    """Return a Service and a StatefulSet for a broker with authentication disabled."""
    environment = {
        "ANVILMQ_AUTH": "none",
        "ANVILMQ_ALLOW_OPEN": "1",
        "ANVILMQ_GRACE": "20s",
        "ANVILMQ_LOCK_WAIT": "60s",
    }
    container = {
        **_CONTAINER,
        "name": "broker",
        "image": images.IMAGE,
        "env": [{"name": name, "value": value} for name, value in environment.items()],
        "ports": [
            {"name": "grpc", "containerPort": 50051},
            {"name": "http", "containerPort": 9090},
        ],
        "startupProbe": {**_probe("/startupz"), "periodSeconds": 1, "failureThreshold": 120},
        "readinessProbe": {**_probe("/readyz"), "periodSeconds": 5, "failureThreshold": 2},
        "livenessProbe": {**_probe("/livez"), "periodSeconds": 10, "failureThreshold": 12},
        "lifecycle": {"preStop": {"sleep": {"seconds": 1}}},
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "volumeMounts": [
            {"name": "data", "mountPath": "/data"},
            {"name": "run", "mountPath": "/run/anvilmq"},
            {"name": "tmp", "mountPath": "/tmp"},
        ],
    }
    claim = {
        "metadata": {"name": "data"},
        "spec": {
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": settings.STORAGE_CLASS,
            "resources": {"requests": {"storage": size}},
        },
    }
    spec = {
        **_workload(
            "anvilmq",
            container,
            volumes=[{"name": "run", "emptyDir": {}}, {"name": "tmp", "emptyDir": {}}],
        ),
        "replicas": 1,
        "serviceName": "anvilmq",
        "volumeClaimTemplates": [claim],
    }
    service = {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": "anvilmq"},
        "spec": {
            "selector": {"app": "anvilmq"},
            "ports": [{"name": "grpc", "port": 50051, "targetPort": "grpc"}],
        },
    }
    return [
        service,
        {
            "apiVersion": "apps/v1",
            "kind": "StatefulSet",
            "metadata": {"name": "anvilmq"},
            "spec": spec,
        },
    ]


def worker() -> list[Object]:
    """Return a worker Deployment and a ConfigMap with its handlers."""
    code = {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": "shop"},
        "data": {"shop.py": APP},
    }
    container = {
        **_CONTAINER,
        "name": "worker",
        "image": images.IMAGE,
        "command": ["anvilmq", "worker", "run", "shop:app", "--grace", "20s", "--http", ":8081"],
        "env": [{"name": "ANVILMQ_URL", "value": "anvilmq:50051"}],
        "ports": [{"name": "health", "containerPort": 8081}],
        "readinessProbe": {"httpGet": {"path": "/readyz", "port": "health"}, "periodSeconds": 1},
        "volumeMounts": [
            {"name": "code", "mountPath": "/app"},
            {"name": "tmp", "mountPath": "/tmp"},
        ],
    }
    volumes = [{"name": "code", "configMap": {"name": "shop"}}, {"name": "tmp", "emptyDir": {}}]
    spec = {**_workload("worker", container, volumes=volumes), "replicas": 1}
    return [
        code,
        {
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": {"name": "worker"},
            "spec": spec,
        },
    ]


def run_python(kubectl: Kubectl, name: str, image: str, program: str) -> str:
    """Run a Python program in a new pod and return its output."""
    container = {**_CONTAINER, "name": "main", "image": image, "command": ["python", "-c", program]}
    spec = {**_POD, "restartPolicy": "Never", "containers": [container]}
    kubectl.apply({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec})
    kubectl.wait("--for=jsonpath={.status.phase}=Succeeded", f"pod/{name}")
    return kubectl("logs", name)


def _probe(path: str) -> dict[str, Any]:
    return {"httpGet": {"path": path, "port": "http"}, "timeoutSeconds": 3}


def _workload(
    name: str, container: dict[str, Any], volumes: list[dict[str, Any]]
) -> dict[str, Any]:
    pod = {
        **_POD,
        "terminationGracePeriodSeconds": 30,
        "containers": [container],
        "volumes": volumes,
    }
    return {
        "selector": {"matchLabels": {"app": name}},
        "template": {"metadata": {"labels": {"app": name}}, "spec": pod},
    }
