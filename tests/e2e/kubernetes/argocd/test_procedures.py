"""Follow the manual's procedures for a rebuild, a restore drill and a renamed Queue."""

import re

import pytest
import yaml

from tests.e2e.docs import snippets
from tests.e2e.kubernetes import load, plugin, resources, tokens
from tests.e2e.kubernetes.argocd.sites import BACKUP_SECRET
from tests.e2e.kubernetes.backups import GUIDE, back_up, job_ids, restore
from tests.e2e.kubernetes.conftest import temporary_namespace
from tests.e2e.kubernetes.resources import BROKER, POD
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import examples, settings

pytestmark = [
    pytest.mark.argocd,
    pytest.mark.deployed,
    pytest.mark.thorough,
    pytest.mark.timeout(1200),
]

WAIT_S = 300
TOKEN = "token-of-the-web-application"
ENTRY = f"- {{name: web, token: {TOKEN}, scopes: [{{scope: produce, queues: [mail]}}]}}"
WITHOUT_WAVE = resources.scheduler()
APPLICATION = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "application"}}


def in_wave(wave, manifest):
    annotations = {"argocd.argoproj.io/sync-wave": str(wave)}
    return manifest | {"metadata": manifest["metadata"] | {"annotations": annotations}}


def documented_broker(site):
    """Return the guide's Broker, with the test's server and without its hourly backups."""
    broker = yaml.safe_load(snippets.read(GUIDE, "## Schedule backups")[0].text)
    broker["spec"]["backup"]["s3"]["endpoint"] = site.bucket.location["endpoint"]
    del broker["spec"]["backup"]["schedule"]
    return broker


def wait_for_reason(kubectl, reason):
    wait_until(lambda: kubectl.exists(BROKER), "the Broker exists", WAIT_S)
    kubectl.wait(f"--for=jsonpath={{.status.reason}}={reason}", BROKER, timeout=WAIT_S)


def lose_namespace(site):
    site.app.delete()
    site.kubectl("delete", f"namespace/{site.kubectl.namespace}", timeout=WAIT_S)


def accepts_token(kubectl):
    command = ("anvilmq", "add", "mail", "send", "--url", "anvilmq:50051")
    return kubectl.exec(POD, "env", f"ANVILMQ_TOKEN={TOKEN}", *command).returncode == 0


def test_rebuild_restores_jobs_and_tokens_and_leaves_out_a_removed_migration(
    site, argocd, tmp_path
):
    kubectl = site.kubectl
    guide = (settings.ROOT / GUIDE).read_text()
    dry_run, resume = re.findall(r"(?m)^\d\. Run `kubectl anvilmq ([^`]+)`", guide)
    template, migration = yaml.safe_load_all(
        (settings.ROOT / "examples/releases/manifests/migration/migrate.yaml").read_text()
    )
    template["spec"]["steps"][0]["job"] = {"queue": "migrations", "name": "schema"}
    unlock = {"queue": "reports", "name": "announce", "data": {"text": "unlocked"}}
    template["spec"]["finally"][0]["job"] = unlock
    broker = documented_broker(site)
    others = [WITHOUT_WAVE, template, *load.fast_worker(), in_wave(5, APPLICATION)]
    with site.bucket.served():
        site.commit(broker, *others)
        site.app.wait_for("Synced", "Healthy")
        tokens.add_entry(kubectl, ENTRY, tmp_path)
        job_id = site.add_job()
        back_up(kubectl)
        lose_namespace(site)

        # The migration is newer than the backup, so only its removal keeps it from running again.
        site.write(broker, migration, *others)
        wait_for_reason(kubectl, "RestoreHeld")
        assert job_id in job_ids(kubectl)

        assert not accepts_token(kubectl)
        tokens.add_entry(kubectl, ENTRY, tmp_path)

        wait_until(lambda: job_ids(kubectl, "migrations"), "the migration waits", WAIT_S)
        with plugin.start(kubectl, dry_run) as command:
            assert "FlowRun migrate-1.14.0" in "".join(command.communicate())
        site.write(broker, *others)
        site.app.terminate_sync()
        kubectl.wait("--for=jsonpath={.metadata.deletionTimestamp}", "flowrun/migrate-1.14.0")

        plugin.anvilmq(kubectl, resume)
        site.app.wait_for("Synced", "Healthy")
        assert kubectl.exists("configmap/application")
        waiting = plugin.anvilmq(kubectl, "job list --queue migrations --state waiting -o name")
        assert waiting == ""
        cleanup = "job list --queue reports --state completed -o name"
        assert len(set(plugin.anvilmq(kubectl, cleanup).split()) - {job_id}) == 1
        wait_until(lambda: accepts_token(kubectl), "the broker accepts the token", WAIT_S)


def test_broker_that_follows_another_resource_reports_its_backup_until_it_is_restored(site):
    kubectl = site.kubectl
    late_broker = in_wave(1, documented_broker(site))
    with site.bucket.served():
        site.commit(late_broker, WITHOUT_WAVE)
        site.app.wait_for("Synced", "Healthy")
        job_id = site.add_job()
        name = back_up(kubectl)
        assert kubectl.condition(BROKER, "DataIntact")["reason"] == "Unchanged"
        lose_namespace(site)

        site.write(late_broker, WITHOUT_WAVE)
        wait_for_reason(kubectl, "BackupNotRestored")
        assert "restoreHoldTime" not in kubectl.get(BROKER)["status"]
        site.add_job()
        back_up(kubectl)
        assert name in kubectl.condition(BROKER, "DataIntact")["message"]

        restore(kubectl, name)
        assert kubectl.condition(BROKER, "DataIntact")["reason"] == "Restored"
        assert job_ids(kubectl) == {job_id}


def test_drill_gives_its_worker_none_of_the_jobs(site, pytestconfig):
    (block,) = snippets.read(GUIDE, "### Restore from another location", "## Details")
    spec = yaml.safe_load(block.text)["spec"]
    spec["backup"]["s3"] = site.bucket.location | spec["backup"]["s3"]
    with site.bucket.served(), temporary_namespace(pytestconfig) as drill:
        site.commit(documented_broker(site))
        job_id = site.add_job()
        back_up(site.kubectl)

        drill.apply(BACKUP_SECRET, resources.broker(**spec), *load.fast_worker())
        wait_for_reason(drill, "RestoreHeld")
        drill.wait_for_rollout(examples.WORKER)
        wait_until(lambda: plugin.anvilmq(drill, "worker list -o name"), "the worker connects")
        assert "admin resume" in plugin.anvilmq(drill, f"job why {job_id}")


def test_renamed_queue_stays_paused(site):
    kubectl = site.kubectl
    base = [in_wave(-1, resources.broker()), *load.fast_worker()]

    def sync(name, **spec):
        site.commit(*base, resources.queue(name, paused=True, **spec))
        site.app.wait_for("Synced", "Healthy")

    sync("reports")
    job_id = site.add_job()
    sync("renamed", queueName="reports")
    assert not kubectl.exists("queues.anvilmq.io/reports")
    assert kubectl.condition("queues.anvilmq.io/renamed")["status"] == "True"
    assert "the queue is paused" in plugin.anvilmq(kubectl, f"job why {job_id}")
