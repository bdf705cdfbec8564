"""Runs the example pipeline that counts the rows of files in its workspace."""

import yaml

from tests.e2e.kubernetes.resources import resource
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import examples, images, settings


def templates(keep_failed_s=0):
    """Return the nested and the outer template, with pods that a restricted namespace admits."""
    text = (settings.ROOT / "examples/pipelines/files.yaml").read_text()
    inner, outer = yaml.safe_load(text.replace("busybox:1.37", images.STOCK))["items"]
    for pod in (inner["spec"]["steps"][0]["job"]["pod"], outer["spec"]["podDefaults"]):
        pod["spec"] |= {"securityContext": {"fsGroup": 65532}, "terminationGracePeriodSeconds": 1}
        pod["spec"]["containers"][0]["securityContext"] = examples.RESTRICTED
    outer["spec"]["workspace"]["keepFailedSeconds"] = keep_failed_s
    return inner, outer


def run(name, files):
    return resource(
        "FlowRun", name, {"templateRef": {"name": "files"}, "params": {"files": files, "batch": 2}}
    )


def flow_id(kubectl, name):
    kubectl.wait("--for=jsonpath={.status.flowId}", f"flowrun/{name}", timeout=300)
    return kubectl.get(f"flowrun/{name}")["status"]["flowId"]


def wait_until_nothing_remains(kubectl):
    def remaining():
        return kubectl("get", "jobs,pods,pvc", "--selector=anvilmq.io/workspace", "--output=name")

    wait_until(lambda: not remaining(), "the workspaces, their owners and their Jobs are gone", 240)
    assert kubectl("get", "jobs,pvc", "--output=name").split() == [
        "persistentvolumeclaim/data-anvilmq-0"
    ]
