"""Builds the resources that the operator tests apply."""

import base64
from typing import Any

from tests.unit.operator_.harness import OperatorHarness


def make_template(name: str = "import", **spec: Any) -> dict[str, Any]:
    nodes = [
        {
            "name": "publish",
            "job": {"queue": "catalogue", "name": "publish", "data": {"n": "$(params.n)"}},
        },
        {
            "name": "load",
            "parent": "publish",
            "onFailure": "FailParent",
            "job": {"queue": "load", "name": "load"},
        },
        {"name": "split", "parent": "load", "job": {"queue": "load", "name": "split"}},
    ]
    params = [{"name": "n", "type": "Integer", "default": 2}]
    return {"metadata": {"name": name}, "spec": {"params": params, "nodes": nodes} | spec}


def make_run(**spec: Any) -> dict[str, Any]:
    return {
        "metadata": {"name": "run-1"},
        "spec": {"templateRef": {"name": "import"}, "params": {"n": 3}} | spec,
    }


def make_broker(**spec: Any) -> dict[str, Any]:
    return {"metadata": {"name": "default"}, "spec": spec}


def make_claim(size: str = "10Gi", **more: Any) -> dict[str, Any]:
    spec = {
        "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": size}},
        "storageClassName": "fast",
    }
    status = {"phase": "Bound", "capacity": {"storage": size}}
    return {"metadata": {"name": "data-anvilmq-0"}, "spec": spec | more, "status": status}


def secret(harness: OperatorHarness, name: str, key: str) -> str:
    return base64.b64decode(harness.api.get("Secret", name)["data"][key]).decode()


def message(harness: OperatorHarness, type: str) -> str:
    return next(
        str(c["message"])
        for c in harness.status("Broker", "default")["conditions"]
        if c["type"] == type
    )


def pod(image):
    return {"spec": {"containers": [{"name": "main", "image": image}]}}


KEDA = {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "keda"}}}
