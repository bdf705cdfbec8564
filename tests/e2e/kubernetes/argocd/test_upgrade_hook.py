"""The example PostSync hook fails the sync of the operator's Application while an upgrade has
failed.
"""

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
    container |= {
        "image": images.IMAGE,
        "imagePullPolicy": "Never",
        "env": [{"name": "PAUSE_SECONDS", "value": "1"}],
    }
    (application.directory / "hook.json").write_text(json.dumps(hook))
    del application.spec["syncPolicy"]["automated"]
    application.commit()
    yield application
    application.delete()
    Kubectl(chart.NAMESPACE)("delete", JOB, "--ignore-not-found")


def outcome_of_sync(app):
    app.forget_last_sync()
    app.sync()
    app.wait_for("Synced", "Healthy")
    return app.last_sync()["phase"]


@pytest.mark.timeout(900)
def test_hook_reports_a_failed_upgrade_until_it_is_over(app, kubectl):
    kubectl.apply(resources.broker())
    kubectl.wait("--for=condition=Ready", BROKER)

    with chart.upgraded("--set=brokerImage.tag=missing", "--set=timers.upgradeTimeoutSeconds=20"):
        kubectl.wait("--for=condition=UpToDate=False", BROKER)
        assert outcome_of_sync(app) == "Failed"
        cause = Kubectl(chart.NAMESPACE)("logs", JOB).splitlines()[-1]
        assert cause.startswith(
            f"Broker in {kubectl.namespace}: the broker did not become ready with "
        )
        assert f"{images.REPOSITORY}:missing" in cause

    wait_until(
        lambda: kubectl.condition(BROKER, "UpToDate")["reason"] != "UpgradeFailed",
        "the revert has begun",
    )
    assert outcome_of_sync(app) == "Succeeded"
    assert kubectl.condition(BROKER, "UpToDate")["reason"] == "Current"
