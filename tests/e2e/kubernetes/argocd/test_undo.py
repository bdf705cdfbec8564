"""An upgrade from a release is paced and can be undone as the guide says, under self-healing."""

import json

import pytest

from tests.e2e.docs import snippets
from tests.e2e.kubernetes import release, resources
from tests.e2e.kubernetes.backups import follow, job_ids, restore
from tests.e2e.kubernetes.conftest import temporary_namespace
from tests.e2e.kubernetes.resources import BROKER, POD
from tests.e2e.kubernetes.upgrades import procedure

pytestmark = [pytest.mark.argocd, pytest.mark.deployed, pytest.mark.thorough]


@pytest.fixture
def neighbour(cluster, pytestconfig):
    with temporary_namespace(pytestconfig) as namespace:
        yield namespace


def restart_times(kubectl):
    """Return when the broker's pod was created, and when it became ready."""
    return kubectl.get(POD)["metadata"]["creationTimestamp"], kubectl.condition(POD)[
        "lastTransitionTime"
    ]


def check_upgrade(kubectl, neighbour):
    neighbour.wait("--for=condition=Ready", BROKER)

    procedure.upgrade_chart()

    for team in (kubectl, neighbour):
        team.wait("--for=jsonpath={.status.upgrade.phase}=Succeeded", BROKER, timeout=300)
        team.wait(f"--for=jsonpath={{.status.version}}={release.NEW_TAG}", BROKER)
        # A change of the template while it waited would have been a third revision.
        assert len(team.list("controllerrevisions")) == 2
    (_, first_ready_at), (second_created_at, _) = sorted(map(restart_times, (kubectl, neighbour)))
    assert first_ready_at <= second_created_at
    assert "spec.backup is not set" in neighbour.get(BROKER)["status"]["imageChanges"][0]["message"]


def check_undo(site):
    kubectl = site.kubectl
    lookup, undo = snippets.read("docs/howto/upgrade.md", "## Undo an upgrade", "## What old data")
    (change,) = json.loads(follow(kubectl, lookup.text))
    assert change["backup"].endswith("-before-upgrade.db")
    assert undo.text.strip() == "kubectl anvilmq restore NAME.db"
    # The earlier broker must also start with the setting that the guide recommends.
    backup = {"s3": site.bucket.location, "restoreFrom": "auto"}
    site.commit(resources.broker(image=change["previousImage"], backup=backup))
    kubectl.wait_for_reason(BROKER, "DowngradeRefused")
    restore(kubectl, change["backup"])

    kubectl.wait(f"--for=jsonpath={{.status.version}}={release.TAG}", BROKER)
    kubectl.wait("--for=condition=Ready", BROKER)
    site.app.wait_for("Synced", "Healthy")
    assert kubectl.condition(BROKER, "DataIntact")["reason"] == "Restored"


@pytest.mark.timeout(1500)
def test_brokers_restart_in_turn_and_the_automatic_backup_undoes_the_upgrade(
    released_chart, site, neighbour
):
    with site.bucket.served():
        site.commit(resources.broker(backup={"s3": site.bucket.location}))
        neighbour.apply(resources.broker())
        earlier_job = site.add_job()
        check_upgrade(site.kubectl, neighbour)
        site.add_job()
        neighbours_pod = neighbour.get(POD)["metadata"]["uid"]

        check_undo(site)

        assert job_ids(site.kubectl) == {earlier_job}
        assert neighbour.get(POD)["metadata"]["uid"] == neighbours_pod
