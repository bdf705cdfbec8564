"""A FlowTemplate with pods, and the Kubernetes objects that a release's operator keeps for it.

Record them once per release: python -m tests.compatibility.pod_template
"""

import asyncio
import json
import tempfile
from pathlib import Path

from anvilmq_operator import definitions, model
from tests.compatibility.broker import BASELINE
from tests.unit.operator_ import harness

KINDS = ("FlowTemplate", "WorkerPool", "ControllerRevision")


def pod(image, *arguments, **variables):
    environment = [{"name": name, "value": value} for name, value in variables.items()]
    return {
        "spec": {
            "containers": [
                {"name": "main", "image": image, "args": list(arguments), "env": environment}
            ]
        }
    }


def manifest(image):
    """`DAY` refers to the step's data, and `RAW` refers to a parameter."""
    spec = {
        "updatePolicy": "NewRuns",
        "params": [{"name": "day", "default": "monday"}],
        "steps": [
            {
                "name": "download",
                "job": {
                    "data": {"day": "$(params.day)"},
                    "pod": pod(image, "download", DAY="$(data.day)"),
                },
            },
            {
                "name": "load",
                "forEach": "$(steps.download.result)",
                "job": {
                    "data": {"file": "$(item)"},
                    "pod": pod(image, FILE="$(data.file)", RAW="$(params.day)"),
                },
            },
        ],
        "finally": [{"name": "report", "job": {"pod": pod(image, "report")}}],
    }
    return {
        "metadata": {"name": "import", "namespace": "shop", "uid": "u2", "generation": 1},
        "spec": spec,
    }


def manifest_with_workspace(image):
    """Each pod inherits an init container, and `VERSION` is replaced."""
    defaults = pod(image, VERSION="$(params.version)")
    defaults["spec"]["initContainers"] = [{"name": "clone", "image": image}]
    step_pod = {"spec": {"containers": [{"name": "main", "args": ["run"]}]}}
    spec = {
        "updatePolicy": "NewRuns",
        "version": "1.2.0",
        "params": [{"name": "version", "default": "1.2.0"}],
        "workspace": {"size": "5Gi"},
        "podDefaults": defaults,
        "steps": [
            {"name": "build", "job": {"resultFrom": "LastLineText", "pod": step_pod}},
            {"name": "publish", "job": {"pod": pod(image, "publish", TAG="$(steps.build.result)")}},
        ],
        "finally": [{"name": "report", "job": {"pod": step_pod}}],
        "result": {"tag": "$(steps.build.result)"},
    }
    return manifest(image) | {"spec": spec}


def upsert_request(image, generation):
    body = manifest(image)
    body["metadata"]["generation"] = generation
    return definitions.template_request(model.resource("FlowTemplate", body), "system/anvilmq")


async def record(path, template):
    with tempfile.TemporaryDirectory() as directory:
        async with harness.running(Path(directory)) as operator:
            await operator.broker_ready()
            operator.api.put("FlowTemplate", template)
            await operator.converge("FlowTemplate", "import")
            objects = [body for (kind, _, _), body in operator.api.objects.items() if kind in KINDS]
    with path.open("w") as file:
        print(json.dumps(objects, indent=1), file=file)


if __name__ == "__main__":
    for name, build in {
        "pod-template": manifest,
        "pod-template-workspace": manifest_with_workspace,
    }.items():
        asyncio.run(record(BASELINE / f"{name}.json", build("shop/importer:1")))
