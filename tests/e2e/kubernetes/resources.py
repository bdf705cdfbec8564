"""Builders for valid custom resources, and the names of the objects that the operator creates."""

import copy

BROKER = "broker/default"
STATEFULSET = "statefulset/anvilmq"
POD = "pod/anvilmq-0"
CLAIM = "pvc/data-anvilmq-0"
BINDING = "secret/anvilmq-binding"
JOB = {"queue": "reports", "name": "build"}


def resource(kind, name, spec):
    return {"apiVersion": "anvilmq.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": copy.deepcopy(spec)}


def reference(manifest):
    """Return the object's name in kubectl's kind/name form."""
    return f"{manifest['kind'].lower()}/{manifest['metadata']['name']}"


def broker(name="default", **spec):
    return resource("Broker", name, spec)


def scheduler(name="example", **spec):
    """Return a JobScheduler that rarely fires. Fields set to None are omitted."""
    spec = {"schedule": "0 2 29 2 *", "jobTemplate": JOB, **spec}
    return resource("JobScheduler", name, {key: value for key, value in spec.items() if value is not None})


def job(**fields):
    """Return a JobScheduler whose job template has these additional fields."""
    return scheduler(jobTemplate=JOB | fields)


def template(*nodes, name="example", **spec):
    return resource("FlowTemplate", name, {"nodes": [{"job": JOB, **node} for node in nodes], **spec})


def run(name="example", **spec):
    return resource("FlowRun", name, {"templateRef": {"name": "example"}, **spec})
