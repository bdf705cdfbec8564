"""The chart in examples/releases migrates its database before it deploys."""

import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.e2e.kubernetes import shop
from tools.cluster import images, lifecycle, settings
from tools.cluster.commands import CommandError, run

pytestmark = [pytest.mark.deployed, pytest.mark.thorough]

KUBECTL_IMAGE = "e2e.local/kubectl:e2e"
RUN = "flowrun/shop-migrate"


@pytest.fixture(scope="module", autouse=True)
def _kubectl_image(cluster, tmp_path_factory):
    context, engine = tmp_path_factory.mktemp("kubectl"), lifecycle.select_engine()
    shutil.copy(shutil.which("kubectl", path=settings.environment()["PATH"]), context)
    (context / "Dockerfile").write_text(
        'ARG BASE\nFROM ${BASE}\nCOPY kubectl /bin/\nENTRYPOINT ["kubectl"]\n'
    )
    engine.build("--tag", KUBECTL_IMAGE, context, base=images.STOCK)
    engine.load_into_node(KUBECTL_IMAGE)


class Release:
    def __init__(self, kubectl, chart):
        self.database, self._kubectl, self._chart = shop.Database(kubectl), kubectl, chart
        self.database.copy_recipe("chart", chart)

    def helm(self, *arguments, timeout="240s"):
        run(
            "helm",
            *arguments,
            f"--namespace={self._kubectl.namespace}",
            "--wait",
            f"--timeout={timeout}",
            timeout=600,
        )

    def upgrade(self, version, timeout="240s"):
        """Install a version, and return what the database saw."""
        before = len(self.database.history())
        values = f"--set=tag={version},kubectlImage={KUBECTL_IMAGE}"
        self.helm("upgrade", "--install", "shop", self._chart, values, timeout=timeout)
        return self.database.wait_for(f"serve started {version}", before)


@pytest.fixture
def release(kubectl, tmp_path):
    return Release(kubectl, tmp_path / "chart")


@pytest.mark.timeout(2_400)
def test_installation_and_each_upgrade_migrate_first_and_a_rollback_does_not_migrate(release):
    for version in shop.VERSIONS:
        assert release.upgrade(version) == shop.release(version)
    before, entry = len(release.database.history()), f"serve started {shop.VERSIONS[-2]}"
    release.helm("rollback", "shop")
    assert release.database.wait_for(entry, before) == [entry]


def test_failed_migration_stops_the_upgrade_until_it_is_repeated(release, kubectl):
    release.upgrade("1.14.0")
    release.database.run("rm migrate")
    with pytest.raises(CommandError, match="wait-for-migration"):
        release.upgrade("1.15.0")
    assert kubectl.condition(RUN, "Succeeded")["reason"] == "Failed"
    assert "1.15.0" not in str(kubectl.get("deployment/shop"))
    release.database.run("touch migrate")
    assert release.upgrade("1.15.0") == shop.release("1.15.0")


@pytest.mark.timeout(900)
def test_second_upgrade_is_refused_while_the_first_is_migrating(release):
    database = release.database
    database.run("touch hold-migrate")
    with ThreadPoolExecutor(1) as executor:
        upgrade = executor.submit(release.upgrade, "1.14.0")
        database.wait_for("migrate started 1.14.0")
        with pytest.raises(CommandError, match="another operation"):
            release.upgrade("1.15.0")
        database.run("rm hold-migrate")
        assert upgrade.result() == shop.release("1.14.0")


@pytest.mark.timeout(900)
def test_upgrade_after_a_timeout_waits_for_the_cancelled_migration_and_its_clean_up(release):
    database = release.database
    release.upgrade("1.14.0")
    before = len(database.history())
    database.run("touch hold-migrate slow-migrate hold-unlock")
    with pytest.raises(CommandError, match="wait-for-migration"):
        release.upgrade("1.15.0", timeout="30s")
    database.wait_for("migrate started 1.15.0")
    with ThreadPoolExecutor(1) as executor:
        upgrade = executor.submit(release.upgrade, "1.16.0")
        database.wait_for("unlock started 1.15.0")
        database.run("rm hold-migrate slow-migrate hold-unlock")
        upgrade.result()
    assert database.history()[before:] == shop.interrupted("1.15.0") + shop.release("1.16.0")


def test_uninstall_and_namespace_deletion_do_not_wait_for_a_migration(release, kubectl):
    release.upgrade("1.14.0")
    release.database.run("touch hold-migrate hold-unlock")
    with ThreadPoolExecutor(1) as executor:
        upgrade = executor.submit(release.upgrade, "1.15.0")
        release.database.wait_for("migrate started 1.15.0")
        release.helm("uninstall", "shop")
        kubectl("delete", RUN, "--wait=false")
        release.database.wait_for("unlock started 1.15.0")
        assert kubectl.condition(RUN, "Reconciling")["reason"] == "Deleting"
        kubectl("delete", "namespace", kubectl.namespace, "--timeout=180s")
        with pytest.raises(CommandError):
            upgrade.result()
