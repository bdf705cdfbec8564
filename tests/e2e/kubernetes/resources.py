"""Builders for valid custom resources, and the names of the objects that the operator creates."""

import copy

from tools.cluster.kubectl import Object

BROKER = "broker/default"
STATEFULSET = "statefulset/anvilmq"
POD = "pod/anvilmq-0"
CLAIM = "pvc/data-anvilmq-0"
BINDING = "secret/anvilmq-binding"
ADMIN = "secret/anvilmq-admin"
JOB = {"queue": "reports", "name": "build"}


def resource(kind: str, name: str, spec: Object) -> Object:
    return {
        "apiVersion": "anvilmq.io/v1alpha1",
        "kind": kind,
        "metadata": {"name": name},
        "spec": copy.deepcopy(spec),
    }


def reference(manifest: Object) -> str:
    """Return the object's name in kubectl's kind/name form."""
    return f"{manifest['kind'].lower()}/{manifest['metadata']['name']}"


def broker(name: str = "default", **spec: object) -> Object:
    return resource("Broker", name, spec)


def scheduler(name: str = "example", **spec: object) -> Object:
    """Return a JobScheduler that rarely fires. Fields set to None are omitted."""
    spec = {"schedule": "0 2 29 2 *", "jobTemplate": JOB, **spec}
    return resource(
        "JobScheduler", name, {key: value for key, value in spec.items() if value is not None}
    )


def job(**fields: object) -> Object:
    """Return a JobScheduler whose job template has these additional fields."""
    return scheduler(jobTemplate=JOB | fields)


def template(*nodes: Object, name: str = "example", **spec: object) -> Object:
    return resource(
        "FlowTemplate", name, {"nodes": [{"job": JOB, **node} for node in nodes], **spec}
    )


def queue(name: str = "example", **spec: object) -> Object:
    return resource("Queue", name, spec)


def run(name: str = "example", **spec: object) -> Object:
    return resource("FlowRun", name, {"templateRef": {"name": "example"}, **spec})
