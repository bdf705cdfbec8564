"""Restores from a real S3 server, while Argo CD heals a Broker that has `restoreFrom: auto` in
Git.
"""

import hashlib
import json
import sqlite3
from contextlib import closing

import pytest

from tests.e2e.kubernetes import load, plugin, pools, resources
from tests.e2e.kubernetes.backups import back_up, job_ids, restore
from tests.e2e.kubernetes.resources import BROKER, CLAIM, POD
from tests.e2e.kubernetes.waiting import wait_until
from tests.support import seaweedfs
from tools.cluster import chart, examples
from tools.cluster.commands import progress
from tools.cluster.kubectl import Kubectl

pytestmark = [
    pytest.mark.argocd,
    pytest.mark.deployed,
    pytest.mark.thorough,
    pytest.mark.timeout(1200),
]

RESTORE_POD = "pod/anvilmq-restore"
AT_ONCE = ("--force", "--grace-period=0")


def install(site, *others):
    site.commit(
        resources.broker(suspend=False, backup={"s3": site.bucket.location, "restoreFrom": "auto"}),
        *others,
    )


def add_job_and_back_up(site):
    """Leave a job in the newest backup. Its queue is paused, so that the worker does not run it
    first.
    """
    plugin.anvilmq(site.kubectl, "queue pause reports")
    job_id = site.add_job()
    back_up(site.kubectl)
    return job_id


def check_job_runs(kubectl, job_id):
    with pools.connected(kubectl) as app:
        assert app.handle(job_id).result_sync(timeout=pools.WAIT) == "done"


def check_job_runs_only_after_resuming(kubectl, job_id):
    kubectl.wait("--for=jsonpath={.status.reason}=RestoreHeld", BROKER, timeout=300)
    assert kubectl.condition(BROKER, "DataIntact")["reason"] == "Restored"
    kubectl.wait_for_rollout(examples.WORKER)
    plugin.anvilmq(kubectl, "queue resume reports")
    assert "admin resume" in plugin.anvilmq(kubectl, f"job why {job_id}")
    plugin.anvilmq(kubectl, "admin resume")
    check_job_runs(kubectl, job_id)


def check_broker_waits_for_bucket(kubectl):
    def reports_bucket():
        return "check the bucket" in kubectl.condition(BROKER)["message"]

    kubectl.wait("--for=condition=Ready=False", BROKER)
    wait_until(reports_bucket, "the bucket is reported", 240)
    assert kubectl.condition(POD)["status"] == "False"


def test_one_commit_serves_a_first_installation_a_deleted_claim_and_a_rebuilt_namespace(
    site, argocd
):
    kubectl = site.kubectl
    install(site, *load.fast_worker())
    check_broker_waits_for_bucket(kubectl)

    with site.bucket.served():
        kubectl("delete", POD)  # This only shortens the kubelet's backoff.
        kubectl.wait("--for=jsonpath={.status.reason}=Available", BROKER)
        assert kubectl.condition(BROKER, "DataIntact")["reason"] == "Unchanged"
        check_job_runs(kubectl, site.add_job())
        job_id = add_job_and_back_up(site)

    progress("Deleting the claim while the bucket is unreachable")
    kubectl("delete", CLAIM, "--wait=false")
    kubectl.wait_for_reason(BROKER, "VolumeDeleting", "DataIntact")
    kubectl("delete", POD)
    check_broker_waits_for_bucket(kubectl)

    with site.bucket.served():
        check_job_runs_only_after_resuming(kubectl, job_id)

        progress("Rebuilding the namespace")
        job_id = add_job_and_back_up(site)
        site.app.delete()
        kubectl("delete", f"namespace/{kubectl.namespace}", timeout=300)
        argocd.apply(site.app.manifest)
        wait_until(lambda: kubectl.exists(BROKER), "Argo CD has rebuilt the namespace", 120)
        check_job_runs_only_after_resuming(kubectl, job_id)


def kill_operator_and_pod(kubectl, phase):
    """Kill the operator, and then the pod that does the work of this phase."""
    Kubectl(chart.NAMESPACE)("delete", "pods", f"--selector={chart.OPERATOR_SELECTOR}", *AT_ONCE)
    progress(
        f"Killed the operator in the phase {kubectl.get(BROKER)['status']['restore']['phase']}"
    )
    pod = RESTORE_POD if phase == "Restoring" else POD
    if phase in ("Restoring", "Starting"):
        kubectl.wait("--for=create", pod)
        kubectl.wait("--for=jsonpath={.status.containerStatuses[0].containerID}", pod)
    kubectl("delete", pod, "--ignore-not-found", *AT_ONCE)


def restore_with_kills(kubectl, name):
    """Kill the command, and then the operator and a pod as soon as each phase is saved. Return the
    phases.
    """
    phases = []
    watch = ("get", BROKER, "--watch", "--output=jsonpath={.status.restore.phase}{'\\n'}")
    with (
        kubectl.popen(*watch) as updates,
        plugin.start(kubectl, f"restore {name} --yes") as command,
    ):
        for line in updates.stdout:
            phase = line.strip()
            if not phase or phase in phases:
                continue
            progress(f"The restore is in the phase {phase}")
            phases.append(phase)
            command.kill()
            if phase in ("Completed", "Refused", "Failed"):
                break
            kill_operator_and_pod(kubectl, phase)
    chart.start_operator()
    return phases


def replaced_databases(kubectl):
    return kubectl("exec", POD, "--", "ls", "/data/replaced").split()


def heal_and_restart(site):
    """Have Argo CD undo an edit. That may or may not restart the broker, so restart it in any
    case.
    """
    kubectl = site.kubectl
    kubectl.patch(BROKER, {"spec": {"backup": {"restoreFrom": "latest"}}})
    kubectl.wait("--for=jsonpath={.spec.backup.restoreFrom}=auto", BROKER)
    generation = kubectl.get(BROKER)["metadata"]["generation"]
    kubectl.wait(f"--for=jsonpath={{.status.observedGeneration}}={generation}", BROKER)
    kubectl("delete", POD, "--ignore-not-found")
    wait_until(
        lambda: kubectl("wait", "--for=condition=Ready", POD, "--timeout=10s"),
        "the broker has restarted",
        240,
    )
    site.app.wait_for("Synced", "Healthy")


def test_named_backup_is_restored_once_despite_kills_and_can_be_undone(site):
    kubectl = site.kubectl
    with site.bucket.served():
        install(site)
        wanted = site.add_job()
        name = back_up(kubectl)
        mistake = site.add_job()
        back_up(kubectl)

        phases = restore_with_kills(kubectl, name)

        assert phases == [
            "Verifying",
            "Stopping",
            "Restoring",
            "Starting",
            "BackingUp",
            "Completed",
        ]
        assert job_ids(kubectl) == {wanted}
        (previous,) = replaced_databases(kubectl)
        listed = plugin.anvilmq(kubectl, "restore --output name").split()
        assert listed[0].endswith("-after-restore.db")
        assert listed[-1] == f"replaced/{previous}"
        heal_and_restart(site)
        assert replaced_databases(kubectl) == [previous]

        restore(kubectl, f"replaced/{previous}")
        assert job_ids(kubectl) == {wanted, mistake}
        assert kubectl.condition(BROKER, "DataIntact")["status"] == "True"


def store_variants(client, name, directory):
    """Store unusable copies of a backup, and return the error that each one must cause."""

    def read(key):
        return client.get_object(Bucket=seaweedfs.BUCKET, Key=f"shop/{key}")["Body"].read()

    def store(stem, data, **changes):
        client.put_object(Bucket=seaweedfs.BUCKET, Key=f"shop/{stem}.db", Body=data)
        client.put_object(
            Bucket=seaweedfs.BUCKET, Key=f"shop/{stem}.json", Body=json.dumps(manifest | changes)
        )

    database, manifest = read(name), json.loads(read(name.replace(".db", ".json")))
    path = directory / "newer.db"
    path.write_bytes(database)
    with closing(sqlite3.connect(path)) as connection:
        connection.execute("PRAGMA user_version = 9999")
    store("newer", path.read_bytes(), sha256=hashlib.sha256(path.read_bytes()).hexdigest())
    store("damaged", database[:-1] + b"x")
    store("huge", database, sizeBytes=1 << 50)
    return {
        "missing.db": "does not exist",
        "damaged.db": "does not match the checksum",
        "newer.db": "has schema 9999",
        "huge.db": "MiB is free",
    }


def test_unusable_backup_gets_one_error_and_changes_nothing(site, tmp_path):
    kubectl = site.kubectl

    def error_from(name):
        lines = plugin.run(kubectl, f"restore {name} --yes --quiet", code=1).splitlines()
        progress(f"{name}: {lines}")
        (line,) = lines
        assert line.startswith("error: nothing was changed: ")
        return line

    with site.bucket.served() as client:
        install(site)
        job_id = site.add_job()
        name = back_up(kubectl)
        pod_uid = kubectl.get(POD)["metadata"]["uid"]
        assert name in plugin.anvilmq(kubectl, f"restore {name} --dry-run")
        for variant, error in store_variants(client, name, tmp_path).items():
            assert error in error_from(variant)
    assert "check the bucket" in error_from(name)
    assert kubectl.get(POD)["metadata"]["uid"] == pod_uid
    assert job_ids(kubectl) == {job_id}
