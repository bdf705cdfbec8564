"""Back up a broker under load, lose it together with its volume, and finish the work from the
backup.
"""

import json
import time

import pytest

from tests.e2e.kubernetes import load
from tests.e2e.kubernetes.backups import BACKUP_CLAIM, LOCATION
from tests.e2e.kubernetes.resources import BINDING, BROKER, CLAIM, POD, STATEFULSET, broker
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import examples

pytestmark = [pytest.mark.deployed, pytest.mark.exclusive]

OPEN = {"mode": "None"}
"""Without authentication, the CLI in the broker's pod needs no token."""


def run(kubectl, *command):
    return kubectl("exec", POD, "--", *command).strip()


def status(kubectl):
    """Return the Broker's status, and trigger a reconciliation instead of waiting for the next
    resync.
    """
    kubectl("annotate", BROKER, "--overwrite", f"anvilmq.io/polled={int(time.monotonic() / 2)}")
    return kubectl.get(BROKER).get("status", {})


def test_work_finishes_after_the_volume_is_lost(kubectl):
    worker = load.fast_worker()
    kubectl.apply(
        BACKUP_CLAIM,
        broker(auth=OPEN, backup=LOCATION | {"schedule": "@every 5s", "keep": 5}),
        *worker,
    )
    kubectl.wait("--for=condition=Ready", BROKER)
    kubectl.wait_for_rollout(examples.WORKER)
    with load.running(kubectl, "backup") as traffic:
        traffic.wait_for_adds(60)
        # Pausing the queue ensures that the backup contains unfinished jobs.
        run(kubectl, "anvilmq", "queue", "pause", "reports")
        traffic.wait_for_adds(60)
        acknowledged = traffic.acknowledged_payloads()
        now = run(kubectl, "date", "-u", "+%FT%TZ")
        wait_until(
            lambda: status(kubectl).get("backup", {}).get("lastSuccessTime", "") > now,
            "a backup succeeds",
        )
    stem = status(kubectl)["backup"]["lastBackup"].removesuffix(".db")
    run(
        kubectl,
        "sh",
        "-ec",
        f"cd /backups; head -c 8192 {stem}.db > truncated.db; cp {stem}.json truncated.json",
    )
    kubectl("delete", examples.WORKER, "--cascade=foreground")
    overwrite = kubectl.exec(POD, "anvilmq", "admin", "restore", "/backups", "--data-dir", "/data")
    assert overwrite.returncode == 4, overwrite.stderr

    old_volume = kubectl.get(CLAIM)["spec"]["volumeName"]
    kubectl("delete", BROKER)
    wait_until(
        lambda: not any(map(kubectl.exists, (STATEFULSET, POD, BINDING))), "the broker is gone"
    )
    kubectl("delete", CLAIM)

    kubectl.apply(broker(auth=OPEN, backup=LOCATION | {"restoreFrom": "truncated.db"}))
    wait_until(lambda: "is truncated" in json.dumps(status(kubectl)), "the restore is rejected")
    # This restore would be skipped if the rejected one had left a database behind.
    new_claim = BACKUP_CLAIM | {"metadata": {"name": "anvilmq-backups-new"}}
    backup = {
        "claimName": "anvilmq-backups-new",
        "restoreFrom": "latest",
        "restoreHold": False,
        "restoreSource": LOCATION,
    }
    kubectl.apply(new_claim, broker(auth=OPEN, backup=backup), *worker)
    kubectl.wait("--for=condition=Ready", BROKER)
    assert kubectl.get(CLAIM)["spec"]["volumeName"] != old_volume
    assert run(kubectl, "anvilmq", "job", "list", "--state", "waiting", "-o", "name")
    kubectl.wait_for_rollout(examples.WORKER)
    run(kubectl, "anvilmq", "queue", "resume", "reports")
    finals = load.final_states(kubectl, "backup")
    assert {job.state for job in finals} == {"completed"}
    payloads = {job.payload for job in finals}
    assert len(payloads) == len(finals)
    assert acknowledged <= payloads
