"""The Application in examples/releases migrates its database before it deploys."""

import pytest

from tests.e2e.kubernetes import shop
from tests.e2e.kubernetes.argocd.application import Application
from tests.e2e.kubernetes.plugin import anvilmq
from tests.e2e.kubernetes.waiting import wait_until

pytestmark = [pytest.mark.argocd, pytest.mark.deployed, pytest.mark.thorough]


@pytest.fixture(scope="module")
def database(kubectl):
    return shop.Database(kubectl)


@pytest.fixture(scope="module")
def app(argocd, kubectl, tmp_path_factory):
    application = Application(
        argocd,
        "shop",
        tmp_path_factory.mktemp("shop"),
        kubectl.namespace,
        source=shop.RECIPES / "argocd.yaml",
        heals=True,
    )
    # The default of five retries would make a failed sync take minutes.
    application.spec["syncPolicy"]["retry"] = {"limit": 1, "backoff": {"duration": "1s"}}
    yield application
    application.delete()


def commit(app, database, version):
    """Commit a version, and return the length of the history before it."""
    before = len(database.history())
    database.copy_recipe("manifests", app.directory, version)
    app.commit()
    return before


def deploy(app, database, version):
    history = database.wait_for(f"serve started {version}", commit(app, database, version))
    app.wait_for("Synced", "Healthy")
    return history


@pytest.mark.timeout(2_400)
def test_installation_each_upgrade_and_a_rollback_run_their_own_migration_first(app, database):
    for version in [*shop.VERSIONS, shop.VERSIONS[-2]]:
        assert deploy(app, database, version) == shop.release(version)


def test_failed_migration_stops_the_sync_until_it_is_retried(app, database, kubectl):
    deploy(app, database, "2.0.0")
    database.run("rm migrate")
    commit(app, database, "2.1.0")
    for _ in range(2):
        app.wait_for("OutOfSync", "Degraded")
        assert app.last_sync()["phase"] == "Failed"
        assert "2.1.0" not in str(kubectl.get("deployment/shop"))
        app.sync()
    app.wait_for("OutOfSync", "Degraded")

    before = len(database.history())
    database.run("touch migrate")
    anvilmq(kubectl, f"flow retry {kubectl.get('flowrun/migrate-2.1.0')['status']['flowId']}")
    kubectl.wait_for_reason("flowrun/migrate-2.1.0", "Succeeded", type="Succeeded")
    app.sync()
    app.wait_for("Synced", "Healthy")
    assert database.wait_for("serve started 2.1.0", before) == shop.release("2.1.0")


@pytest.mark.timeout(900)
def test_second_release_waits_for_the_sync_of_the_first(app, database):
    database.run("touch hold-migrate")
    before = commit(app, database, "2.2.0")
    database.wait_for("migrate started 2.2.0")
    commit(app, database, "2.3.0")
    database.run("rm hold-migrate")
    history = database.wait_for("serve started 2.3.0", before)
    assert shop.without_serving(history) == shop.migration("2.2.0") + shop.migration("2.3.0")
    app.wait_for("Synced", "Healthy")


@pytest.mark.timeout(900)
def test_release_after_a_terminated_sync_waits_for_the_cancelled_migration_and_its_clean_up(
    app, database, kubectl, argocd
):
    database.run("touch hold-migrate slow-migrate hold-unlock")
    before = commit(app, database, "2.4.0")
    database.wait_for("migrate started 2.4.0")
    commit(app, database, "2.5.0")
    argocd.patch(
        "applications.argoproj.io/shop", {"status": {"operationState": {"phase": "Terminating"}}}
    )
    database.wait_for("unlock started 2.4.0")
    shop.wait_until_in_line(kubectl, "flowrun/migrate-2.5.0")
    database.run("rm hold-migrate slow-migrate hold-unlock")
    assert database.wait_for("serve started 2.5.0", before) == shop.interrupted(
        "2.4.0"
    ) + shop.release("2.5.0")
    app.wait_for("Synced", "Healthy")


def test_deleting_the_application_during_a_run_lets_its_clean_up_finish(
    app, database, kubectl, argocd
):
    database.run("touch hold-migrate hold-unlock")
    before = commit(app, database, "3.0.0")
    database.wait_for("migrate started 3.0.0")
    app.delete(cascade=True, wait=False)
    # Argo CD deletes an Application only after its sync has ended, so this does what the Terminate
    # button does.
    argocd.patch(
        "applications.argoproj.io/shop", {"status": {"operationState": {"phase": "Terminating"}}}
    )
    database.wait_for("unlock started 3.0.0")
    assert kubectl.exists("flowtemplate/migrate")
    database.run("rm hold-unlock")
    wait_until(
        lambda: not argocd.exists("applications.argoproj.io/shop"),
        "the Application is deleted",
        240,
    )
    assert database.history()[before:] == [
        "migrate started 3.0.0",
        "unlock started 3.0.0",
        "unlock finished 3.0.0",
    ]
    assert not kubectl("get", "flowruns,flowtemplates", "-o", "name")
