"""The manifests in examples/kubernetes, adapted to the test cluster."""

from typing import Final

import yaml

from tools.cluster import images, settings
from tools.cluster.kubectl import Object

DIRECTORY: Final = settings.ROOT / "examples" / "kubernetes"
WORKER: Final = "deployment/reports-worker"
SCHEDULER: Final = "jobscheduler/nightly-report"
RESTRICTED: Final = {
    "runAsNonRoot": True,
    "allowPrivilegeEscalation": False,
    "capabilities": {"drop": ["ALL"]},
    "seccompProfile": {"type": "RuntimeDefault"},
}
_REPORT_HANDLER: Final = """
from anvilmq import Anvil, Job

app = Anvil()

@app.job(queue="reports", name="nightly-report")
async def report(job: Job, args: dict) -> None:
    print(f"done {job.tick_at.isoformat()} {args['format']}", flush=True)
"""


def load(filename: str) -> list[Object]:
    return list(yaml.safe_load_all((DIRECTORY / filename).read_text(encoding="utf-8")))


def broker() -> Object:
    """Return the example Broker without the settings that require a production cluster."""
    manifest = load("broker.yaml")[0]
    spec = manifest["spec"]
    spec |= {
        "image": images.IMAGE,
        "resources": settings.POD_REQUESTS | {"limits": {"memory": "1Gi"}},
    }
    spec["storage"] |= {"storageClassName": settings.STORAGE_CLASS, "accessMode": "ReadWriteOnce"}
    del spec["podTemplate"]["priorityClassName"], spec["podTemplate"]["nodeSelector"]
    return manifest


def definitions() -> list[Object]:
    """Return every example JobScheduler, FlowTemplate, FlowRun and Queue, each with a fixed
    name.
    """
    # These two files need a stock image, so they have tests of their own.
    files = sorted(
        path.name
        for path in DIRECTORY.glob("*.yaml")
        if path.name not in ("hello.yaml", "graph.yaml")
    )
    manifests = [manifest for name in files for manifest in load(name)]
    for metadata in (manifest["metadata"] for manifest in manifests):
        if prefix := metadata.pop("generateName", None):
            metadata["name"] = f"{prefix}example"
    return [
        manifest
        for manifest in manifests
        if manifest["kind"] in ("JobScheduler", "FlowTemplate", "FlowRun", "Queue")
    ]


def graph() -> list[Object]:
    """Return the template, scheduler and pool of the example graph, with pods that a restricted
    namespace admits.
    """
    manifests = load("graph.yaml")
    for handler in manifests[-1]["spec"]["handlers"]:
        handler["pod"]["spec"]["containers"][0] |= {
            "image": images.STOCK,
            "securityContext": RESTRICTED,
        }
    return manifests


def schedulers() -> list[Object]:
    """Return the example JobSchedulers, with the nightly report set to run every two seconds."""
    manifests = load("scheduler.yaml")
    manifests[0]["spec"] |= {"schedule": "*/2 * * * * *", "jitterSeconds": 0}
    return manifests


def worker(code: str = _REPORT_HANDLER, queues: str = "reports") -> list[Object]:
    """Return the example worker Deployment and a ConfigMap that supplies its handlers."""
    (deployment,) = load("worker-deployment.yaml")
    pod = deployment["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    container |= {"image": images.IMAGE, "imagePullPolicy": "Never"}
    container["command"] = [queues if arg == "reports" else arg for arg in container["command"]]
    container["resources"] = settings.POD_REQUESTS
    container["volumeMounts"].append({"name": "code", "mountPath": "/app/shop"})
    pod["volumes"].append({"name": "code", "configMap": {"name": "shop"}})
    config_map = {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": "shop"},
        "data": {"reports.py": code},
    }
    return [config_map, deployment]
