"""A Broker's backup settings and status."""

import pytest

from anvilmq import errors
from anvilmq_broker.app import settings as broker_settings
from anvilmq_common.settings import SettingsInvalid
from anvilmq_operator import conditions
from anvilmq_operator.model import broker_key
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoResponse, GetStorageInfoResponse
from tests.unit.operator_.harness import NAMESPACE
from tests.unit.operator_.rendering import rendered


def render(**backup):
    """Return the pod, its environment by name, and the settings that the broker reads from it."""
    pod = rendered({"auth": {"mode": "None"}, "backup": backup})[-1]["spec"]["template"]["spec"]
    env = {
        item["name"]: item.get("value") or item["valueFrom"] for item in pod["containers"][0]["env"]
    }
    return pod, env, broker_settings.read([], env)


def test_s3_settings_and_credentials_reach_the_broker():
    s3 = {"url": "s3://backups/shop/", "endpoint": "https://s3.example.com"}
    _, env, settings = render(s3=s3, schedule="@hourly", keep=3, restoreFrom="a.db")
    assert (settings.backup_location, settings.restore_from) == (
        "s3://backups/shop",
        "s3://backups/shop/a.db",
    )
    assert (settings.backup_schedule, settings.backup_keep) == ("@hourly", 3)
    assert env["AWS_ENDPOINT_URL"] == s3["endpoint"]
    assert env["AWS_SECRET_ACCESS_KEY"]["secretKeyRef"]["name"] == "anvilmq-backup"
    assert env["AWS_EC2_METADATA_DISABLED"] == "true"  # The node's role is never used.


def test_claim_is_mounted_at_the_backup_location():
    pod, _, settings = render(claimName="anvilmq-backups", restoreFrom="latest")
    assert {"name": "backups", "persistentVolumeClaim": {"claimName": "anvilmq-backups"}} in pod[
        "volumes"
    ]
    assert {"name": "backups", "mountPath": settings.backup_location} in pod["containers"][0][
        "volumeMounts"
    ]
    assert settings.restore_from == f"{settings.backup_location}/"


def test_broker_rejects_an_invalid_schedule():
    with pytest.raises(SettingsInvalid, match="ANVILMQ_BACKUP_SCHEDULE"):
        render(claimName="anvilmq-backups", schedule="61 * * * *")


async def test_status_shows_the_last_backup_even_while_the_broker_does_not_respond(harness):
    info = GetStorageInfoResponse(
        last_backup_at_ms=86_400_000, last_backup_path="a.db", last_backup_error="denied"
    )
    harness.link.responses["GetStorageInfo"] = info
    harness.api.put(
        "Broker",
        {"metadata": {"name": "default"}, "spec": {"backup": {"claimName": "anvilmq-backups"}}},
    )
    await harness.broker_ready()
    success = {"lastSuccessTime": "1970-01-02T00:00:00Z", "lastBackup": "a.db"}
    assert harness.status("Broker", "default")["backup"] == success | {"error": "denied"}
    assert harness.status("Broker", "default")["reason"] == "BackupFailed"
    info.last_backup_error = ""
    for failures in ([], [errors.Unavailable("restarting")]):
        harness.link.failures["GetStorageInfo"] = failures
        await harness.work(broker_key(NAMESPACE))
        assert harness.status("Broker", "default")["backup"] == success


async def test_status_says_that_the_database_has_no_backup_until_it_has_one(harness):
    info = GetStorageInfoResponse(next_backup_at_ms=86_400_000)
    harness.link.responses["GetStorageInfo"] = info
    spec = {"backup": {"claimName": "anvilmq-backups", "schedule": "@daily"}}
    harness.api.put("Broker", {"metadata": {"name": "default"}, "spec": spec})
    await harness.broker_ready()
    assert (await harness.broker_status())["Ready"] == (
        "True/Available: this database has no backup in its backup location yet"
    )
    info.last_backup_path = "a.db"
    assert (await harness.broker_status())["Ready"] == "True/Available: "


async def test_invalid_schedule_is_reported_without_restarting_the_broker(ready):
    for schedule, reason in (("61 * * * *", "InvalidSchedule"), ("1 * * * *", "OK")):
        ready.api.forget()
        spec = {"backup": {"claimName": "anvilmq-backups", "schedule": schedule}}
        await ready.apply("Broker", {"metadata": {"name": "default"}, "spec": spec})
        assert ready.reason("Broker", "default", "Stalled") == reason
        assert ready.reason("Broker", "default") == "Available"
        assert ("PATCH StatefulSet/anvilmq" in ready.api.writes()) == (reason == "OK")


def test_private_ca_is_mounted_without_blocking_startup():
    pod, env, _ = render(
        s3={"url": "s3://backups/shop", "caSecretRef": {"name": "anvilmq-backup-ca"}}
    )
    (volume,) = [
        item
        for item in pod["volumes"]
        if item.get("secret", {}).get("secretName") == "anvilmq-backup-ca"
    ]
    (mount,) = [
        item for item in pod["containers"][0]["volumeMounts"] if item["name"] == volume["name"]
    ]
    assert env["AWS_CA_BUNDLE"] == f"{mount['mountPath']}/ca.crt"
    assert volume["secret"]["optional"]


def test_broker_restores_from_one_prefix_and_backs_up_to_another():
    _, _, settings = render(
        s3={"url": "s3://b/drill"}, restoreFrom="a.db", restoreSource={"url": "s3://b/shop/"}
    )
    assert (settings.backup_location, settings.restore_from) == ("s3://b/drill", "s3://b/shop/a.db")


def test_claim_to_restore_from_is_mounted_read_only():
    source = {"claimName": "anvilmq-backups-old"}
    pod, _, settings = render(
        claimName="anvilmq-backups", restoreFrom="latest", restoreSource=source
    )
    assert {"name": "restore", "persistentVolumeClaim": source} in pod["volumes"]
    mount = {"name": "restore", "mountPath": settings.restore_from.rstrip("/"), "readOnly": True}
    assert mount in pod["containers"][0]["volumeMounts"]
    assert settings.backup_location != mount["mountPath"]


async def test_changing_the_cloud_role_replaces_the_pod_and_excludes_the_dashboard(harness):
    templates = []
    for role in ("first", "second"):
        annotations = {"eks.amazonaws.com/role-arn": role}
        spec = {"backup": {"s3": {"url": "s3://backups"}}, "dashboard": {"enabled": True}}
        await harness.set_broker(serviceAccount={"annotations": annotations}, **spec)
        assert (
            harness.api.get("ServiceAccount", "anvilmq")["metadata"]["annotations"] == annotations
        )
        templates.append(harness.api.get("StatefulSet", "anvilmq")["spec"]["template"])
    assert templates[0] != templates[1]
    dashboard = harness.api.get("Deployment", "anvilmq-dashboard")["spec"]["template"]
    skipped = dashboard["metadata"]["annotations"]["eks.amazonaws.com/skip-containers"]
    assert skipped == dashboard["spec"]["containers"][0]["name"]


HOLD = {"claimName": "anvilmq-backups", "restoreFrom": "latest", "restoreHold": True}


def test_hold_reaches_the_broker_only_when_it_is_set():
    assert render(**HOLD)[2].restore_hold
    assert not render(**HOLD | {"restoreHold": False})[2].restore_hold


async def test_broker_on_hold_is_ready_and_says_so_until_it_resumes(harness):
    info = GetServerInfoResponse(version="0.11.0", restore_held_at_ms=86_400_000)
    harness.link.responses["GetServerInfo"] = info
    harness.api.put("Broker", {"metadata": {"name": "default"}, "spec": {"backup": HOLD}})
    await harness.broker_ready()
    status = harness.status("Broker", "default")
    ready = conditions.find(status, "Ready")
    assert (ready["status"], status["reason"], status["restoreHoldTime"]) == (
        "True",
        "RestoreHeld",
        "1970-01-02T00:00:00Z",
    )
    assert "admin resume" in ready["message"]
    assert "schedules then catch up on their ticks since the restore" in ready["message"]
    info.restore_held_at_ms = 0
    await harness.work(broker_key(NAMESPACE))
    status = harness.status("Broker", "default")
    assert status["reason"] == "Available"
    assert "restoreHoldTime" not in status
