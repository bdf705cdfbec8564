"""A broker that cannot be scheduled does not keep other changes from being deployed."""

from contextlib import contextmanager

import pytest
import yaml

from tests.e2e.kubernetes import pools, resources
from tests.e2e.kubernetes.resources import BROKER, POD
from tests.e2e.kubernetes.waiting import wait_until

pytestmark = [pytest.mark.argocd, pytest.mark.deployed, pytest.mark.thorough]

TAINT = "test.anvilmq.io/lost-zone"


def in_wave(number, manifest):
    manifest["metadata"]["annotations"] = {"argocd.argoproj.io/sync-wave": str(number)}
    return manifest


def application(version):
    """Return a Secret and a Deployment, in a wave after all of AnvilMQ's resources."""
    labels = {"app": "web"}
    pod = {
        "metadata": {"labels": labels | {"version": version}},
        "spec": {
            "containers": [pools.container("trap exit TERM; sleep 900 & wait")],
            "tolerations": [{"key": TAINT, "operator": "Exists"}],
        },
    }
    secret = {"apiVersion": "v1", "kind": "Secret", "stringData": {"version": version}}
    deployment = {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "spec": {"selector": {"matchLabels": labels}, "template": pod},
    }
    return [in_wave(5, one | {"metadata": {"name": "web"}}) for one in (secret, deployment)]


@contextmanager
def unschedulable_broker(kubectl):
    kubectl("taint", "nodes", "--all", f"{TAINT}:NoSchedule")
    try:
        kubectl("delete", POD)
        kubectl.wait("--for=condition=Ready=False", BROKER)
        yield
    finally:
        kubectl("taint", "nodes", "--all", f"{TAINT}-")


@pytest.mark.parametrize("is_broker_in_git", [True, False])
def test_unrelated_commit_arrives_during_an_outage(site, is_broker_in_git):
    kubectl = site.kubectl
    pool = pools.pool("mail", image="shop:1", app="shop:app", replicas={"min": 0})
    ours = [in_wave(2, resources.queue()), in_wave(2, pool), in_wave(3, resources.scheduler())]
    if is_broker_in_git:
        ours.append(in_wave(-1, resources.broker()))

    def sync(version):
        manifests = [*ours, *application(version)]
        (site.app.directory / "manifests.yaml").write_text(yaml.safe_dump_all(manifests))
        site.app.commit()
        site.app.wait_for("Synced", "Healthy")

    sync("first")
    # The waves of a first installation wait for the broker.
    ready_at = kubectl.condition(BROKER)["lastTransitionTime"]
    assert kubectl.get("deployment/web")["metadata"]["creationTimestamp"] >= ready_at

    with unschedulable_broker(kubectl):
        kubectl.wait("--for=condition=Ready=False", "workerpool/mail")
        sync("hotfix")
        assert kubectl.list("pods", "version=hotfix")
        assert kubectl.get("secret/web")["data"] == {"version": "aG90Zml4"}
        wait_until(
            lambda: (
                "Broker is not ready"
                in kubectl.get("jobscheduler/example")["status"].get("problem", "")
            ),
            "the scheduler names the outage",
            240,
        )
