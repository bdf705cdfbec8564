"""Builds manifests with pods, for local runs and their comparison with a cluster."""

import yaml

BUSYBOX = "busybox:1.37"


def resource(kind, name, **spec):
    return {
        "apiVersion": "anvilmq.io/v1alpha1",
        "kind": kind,
        "metadata": {"name": name},
        "spec": spec,
    }


def template(*steps, name="pipeline", **spec):
    return resource("FlowTemplate", name, steps=list(steps), **spec)


def secret(name, **values):
    return {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": values}


def container(script="true", name="main", **fields):
    return {"name": name, "image": BUSYBOX, "command": ["sh", "-ec", script], **fields}


def env(**values):
    return [{"name": name, "value": value} for name, value in values.items()]


def step(name, script="true", *, main=(), spec=(), job=(), **fields):
    """Build a step with one attempt. The dictionaries add fields to its container, its pod's spec
    and its job.
    """
    pod = {
        "spec": {
            "containers": [container(script) | dict(main)],
            "terminationGracePeriodSeconds": 1,
            **dict(spec),
        }
    }
    return {"name": name, "job": {"pod": pod, "maxAttempts": 1, **dict(job)}, **fields}


def write(directory, *manifests, name="pipeline.yaml"):
    path = directory / name
    path.write_text(yaml.safe_dump_all(manifests))
    return path
