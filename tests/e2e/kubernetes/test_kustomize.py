"""The examples work in the overlay from the Kustomize guide."""

import json
import re
import shutil

import pytest
import yaml

from tests.e2e.kubernetes.example_flow import CODE
from tests.e2e.kubernetes.resources import BROKER, broker
from tools.cluster import examples
from tools.cluster.settings import ROOT

pytestmark = [pytest.mark.deployed, pytest.mark.thorough]


def test_overlay_with_a_prefix_and_labels_runs_the_example_flow(kubectl, tmp_path):
    guide = (ROOT / "docs/howto/argocd.md").read_text()
    overlay = re.search(r"```yaml\n(resources.*?)```", guide, re.DOTALL)[1]
    manifests = [
        broker(),
        *examples.worker(CODE.read_text(), "catalogue,files,images"),
        *examples.definitions(),
    ]
    shutil.copytree(ROOT / "deploy/kustomize", tmp_path / "anvilmq")
    for name, text in {
        "base/kustomization.yaml": "resources: [all.yaml]",
        "base/all.yaml": yaml.safe_dump_all(manifests),
        "prod/kustomization.yaml": overlay,
    }.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)

    kubectl("apply", "--kustomize", str(tmp_path / "prod"))

    kubectl.wait("--for=condition=Succeeded", "flowrun/prod-import-example")
    kubectl.wait(
        "--for=condition=Ready", "jobscheduler/prod-nightly-import", "queues.anvilmq.io/prod-mail"
    )
    assert kubectl.get(BROKER)["metadata"]["labels"] == {"environment": "prod"}
    command = ("anvilmq", "queue", "get", "mail", "--output=json", "--timeout=60s")
    queue = json.loads(kubectl("exec", "deployment/prod-reports-worker", "--", *command))
    assert (int(queue["config"]["maxActive"]), int(queue["config"]["rateLimit"]["max"])) == (
        20,
        100,
    )
