"""The example PostSync hook fails the sync of the operator's Application while an upgrade has failed."""

import json

import pytest
import yaml

from tests.e2e.kubernetes import resources
from tests.e2e.kubernetes.argocd.application import EXAMPLES, Application
from tests.e2e.kubernetes.resources import BROKER
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import chart, images
from tools.cluster.kubectl import Kubectl

pytestmark = [pytest.mark.argocd, pytest.mark.deployed, pytest.mark.thorough]

JOB = "job/anvilmq-wait-for-upgrades"


@pytest.fixture
def app(argocd, tmp_path):
    application = Application(argocd, "shop-jobs", tmp_path, chart.NAMESPACE, rename="upgrade-hook")
    hook = yaml.safe_load((EXAMPLES / "postsync-upgrades.yaml").read_text())
    (container,) = hook["spec"]["template"]["spec"]["containers"]
    container |= {"image": images.IMAGE, "imagePullPolicy": "Never", "env": [{"name": "PAUSE_SECONDS", "value": "1"}]}
    (application.directory / "hook.json").write_text(json.dumps(hook))
    del application.spec["syncPolicy"]["automated"]
    application.commit()
    yield application
    application.delete()
    Kubectl(chart.NAMESPACE)("delete", JOB, "--ignore-not-found")


def outcome_of_sync(app):
    app.sync()
    app.wait_for("Synced", "Healthy")
    return app.last_sync()["phase"]


@pytest.mark.timeout(900)
def test_hook_reports_a_failed_upgrade_until_it_is_over(app, kubectl):
    # A suspended Broker has no pod to wait for, and a paused one keeps the status that the test gives it.
    kubectl.apply(resources.broker(suspend=True))
    kubectl.wait_for_reason(BROKER, "Current", type="UpToDate")
    kubectl("annotate", BROKER, "anvilmq.io/reconcile=paused")
    kubectl.wait_for_reason(BROKER, "Paused", type="Reconciling")
    failure = {"status": "False", "reason": "UpgradeFailed", "message": "the broker did not become ready"}
    conditions = [
        item | failure if item["type"] == "UpToDate" else item for item in kubectl.get(BROKER)["status"]["conditions"]
    ]
    patch = json.dumps({"status": {"conditions": conditions}})
    kubectl("patch", BROKER, "--subresource=status", "--type=merge", f"--patch={patch}")

    assert outcome_of_sync(app) == "Failed"
    assert Kubectl(chart.NAMESPACE)("logs", JOB).strip() == f"Broker in {kubectl.namespace}: {failure['message']}"

    kubectl("annotate", BROKER, "anvilmq.io/reconcile-")
    wait_until(lambda: kubectl.condition(BROKER, "UpToDate")["status"] == "True", "the Broker is up to date")
    assert outcome_of_sync(app) == "Succeeded"
