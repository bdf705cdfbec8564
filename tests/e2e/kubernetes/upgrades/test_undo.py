"""An upgrade from the last release is paced and can be undone as the guide says."""

import json

import pytest

from tests.e2e.docs import snippets
from tests.e2e.kubernetes import pools, release, resources
from tests.e2e.kubernetes.backups import BACKUP_CLAIM, GUIDE, LOCATION, follow, job_ids, restore
from tests.e2e.kubernetes.conftest import temporary_namespace
from tests.e2e.kubernetes.resources import BROKER, POD
from tests.e2e.kubernetes.upgrades import procedure

pytestmark = [pytest.mark.deployed, pytest.mark.exclusive, pytest.mark.thorough]


@pytest.fixture
def neighbour(cluster, pytestconfig):
    with temporary_namespace(pytestconfig) as namespace:
        yield namespace


def add_job(kubectl):
    with pools.connected(kubectl) as app:
        app.ref("reports", "announce").add_sync(None)


def restart_times(kubectl):
    """Return when the broker's pod was created, and when it became ready."""
    return kubectl.get(POD)["metadata"]["creationTimestamp"], kubectl.condition(POD)["lastTransitionTime"]


@pytest.mark.timeout(1500)
def test_brokers_restart_in_turn_and_the_automatic_backup_undoes_the_upgrade(released_chart, kubectl, neighbour):
    kubectl.apply(BACKUP_CLAIM, resources.broker(backup=LOCATION))
    neighbour.apply(resources.broker())
    add_job(kubectl)
    (earlier_job,) = job_ids(kubectl)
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
    add_job(kubectl)

    lookup, undo = snippets.read(GUIDE, "### Undo an upgrade", "### Restore from another location")
    (change,) = json.loads(follow(kubectl, lookup.text))
    assert change["backup"].endswith("-before-upgrade.db")
    assert undo.text.strip() == "kubectl anvilmq restore NAME.db"
    # The earlier broker must also start with the setting that the guide recommends.
    kubectl.patch(BROKER, {"spec": {"image": change["previousImage"], "backup": {"restoreFrom": "auto"}}})
    kubectl.wait_for_reason(BROKER, "DowngradeRefused")
    restore(kubectl, change["backup"])

    kubectl.wait(f"--for=jsonpath={{.status.version}}={release.TAG}", BROKER)
    kubectl.wait("--for=condition=Ready", BROKER)
    assert job_ids(kubectl) == {earlier_job}
    assert kubectl.condition(BROKER, "DataIntact")["reason"] == "Restored"
    assert "auto needs a broker of version 0.8" in kubectl.condition(BROKER)["message"]
