"""A restore with a hold by replacing the volume, a lost volume, and the guide's procedure for a
damaged database.
"""

import json
from pathlib import PurePosixPath

import pytest

from anvilmq_proto.v1.types_pb2 import WAIT_REASON_RESTORE_HOLD
from tests.e2e.docs import snippets
from tests.e2e.kubernetes import load, plugin, pools, resources
from tests.e2e.kubernetes.backups import (
    BACKUP_CLAIM,
    LOCATION,
    back_up,
    follow,
    job_ids,
    restore,
)
from tests.e2e.kubernetes.resources import BROKER, CLAIM, POD
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import examples

pytestmark = [pytest.mark.deployed, pytest.mark.thorough]

DAMAGE = """
from pathlib import Path

path = Path("/data/db/anvilmq.db")
data = bytearray(path.read_bytes())
size = int.from_bytes(data[16:18])
for start in range(0, len(data), size):
    if b"row-25-" in data[start : start + size]:
        data[start : start + size] = bytes(size)
path.write_bytes(data)
"""


def replace_volume(kubectl, **backup):
    """Follow the procedure of the releases before `kubectl anvilmq restore`, which must keep
    working.
    """
    kubectl.patch(BROKER, {"spec": {"suspend": True, "backup": backup}})
    kubectl("delete", CLAIM)
    kubectl.patch(BROKER, {"spec": {"suspend": False}})


def wait_for_hold(kubectl):
    kubectl.wait("--for=jsonpath={.status.reason}=RestoreHeld", BROKER)
    assert kubectl.condition(BROKER)["status"] == "True"
    assert kubectl.get(BROKER)["status"]["restoreHoldTime"]


def resume(kubectl):
    plugin.anvilmq(kubectl, "admin resume")
    kubectl.wait("--for=jsonpath={.status.reason}=Available", BROKER)
    assert "restoreHoldTime" not in kubectl.get(BROKER)["status"]


def test_lost_volume_is_reported_until_it_is_acknowledged(kubectl):
    kubectl.apply(BACKUP_CLAIM, resources.broker(backup=LOCATION))
    kubectl.wait("--for=condition=DataIntact", BROKER)

    replace_volume(kubectl, restoreFrom="never")

    kubectl.wait("--for=jsonpath={.status.reason}=DatabaseReplaced", BROKER)
    wait_until(
        lambda: "replaced without a restore" in kubectl("events", "--types=Warning"),
        "the Broker has an Event",
    )
    with plugin.start(kubectl, "status") as process:
        report, _ = process.communicate()
    assert process.returncode == 1
    follow(kubectl, report.split("`")[1])
    kubectl.wait("--for=condition=DataIntact", BROKER)


def test_nothing_starts_until_the_broker_is_resumed(kubectl):
    scheduler = resources.scheduler(
        schedule=None, everySeconds=1, jobTemplate={"queue": "ticks", "name": "tick"}
    )
    kubectl.apply(BACKUP_CLAIM, resources.broker(backup=LOCATION), scheduler)
    with pools.connected(kubectl) as app:
        job_id = app.ref("reports", "announce").add_sync({"text": "restored"}).id
    wait_until(lambda: job_ids(kubectl, "ticks"), "the scheduler fires")

    replace_volume(kubectl, restoreFrom=back_up(kubectl))
    wait_for_hold(kubectl)

    ticks = job_ids(kubectl, "ticks")
    # The hold also outlasts a restart of the pod.
    kubectl("delete", POD)
    kubectl.apply(*load.fast_worker())
    kubectl.wait_for_rollout(examples.WORKER)
    assert "admin resume" in plugin.anvilmq(kubectl, f"job why {job_id}")
    with pools.connected(kubectl) as app:
        job = pools.stored(app, app.handle(job_id))
        assert (job.starts, job.wait.reason, job_ids(kubectl, "ticks")) == (
            0,
            WAIT_REASON_RESTORE_HOLD,
            ticks,
        )
        kubectl.wait("--for=jsonpath={.status.reason}=RestoreHeld", BROKER)
        resume(kubectl)
        assert app.handle(job_id).result_sync(timeout=pools.WAIT) == "restored"
    wait_until(lambda: job_ids(kubectl, "ticks") > ticks, "the scheduler fires again")


def test_salvage_keeps_the_readable_jobs_of_a_damaged_volume(kubectl, tmp_path):
    kubectl.apply(BACKUP_CLAIM, resources.broker(backup=LOCATION))
    with pools.connected(kubectl) as app:
        added = [
            app.ref("rows", "load").add_sync(f"row-{number}-".ljust(1_500, "x")).id
            for number in range(50)
        ]

    manifest, salvage = snippets.read(
        "docs/howto/salvage.md", "## Salvage on Kubernetes", "## Limits of salvage"
    )
    container = kubectl.get("statefulset/anvilmq")["spec"]["template"]["spec"]["containers"][0]
    pod = manifest.text.replace("BROKER_IMAGE", container["image"])
    (tmp_path / manifest.title).write_text(
        pod.replace("BROKER_PULL_POLICY", container["imagePullPolicy"])
    )
    kubectl.patch(BROKER, {"spec": {"suspend": True}})
    kubectl.wait("--for=delete", POD)
    kubectl("apply", f"--filename={tmp_path / manifest.title}")
    kubectl.wait("--for=condition=Ready", "pod/salvage")
    kubectl("exec", "pod/salvage", "--", "python", "-c", DAMAGE)
    assert kubectl.exec("pod/salvage", "anvilmq", "admin", "verify", "/data").returncode == 1
    follow(kubectl, f"cd {tmp_path}\n{salvage.text}")
    report = json.loads((tmp_path / "salvage.json").read_text())

    restore(kubectl, PurePosixPath(report["source"]).name, "--hold")
    kubectl.patch(BROKER, {"spec": {"suspend": None}})
    wait_for_hold(kubectl)

    lost, saved = {job["jobId"] for job in report["lostJobs"]}, job_ids(kubectl, "rows")
    assert added[25] in lost
    assert len(lost) < 10
    assert lost & saved == set()
    assert lost | saved == set(added)
    resume(kubectl)
