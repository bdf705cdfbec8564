"""`restoreFrom: auto` that reaches a running broker reports the backups that it did not restore."""

import pytest
from msgspec.structs import replace

from anvilmq import errors
from anvilmq_operator.model import broker_key
from anvilmq_proto.v1 import system_service_pb2 as pb
from tests.unit.operator_.harness import NAMESPACE
from tests.unit.operator_.restores.cluster import Cluster

BUCKET = {"s3": {"url": "s3://backups/shop"}}
AUTO = BUCKET | {"restoreFrom": "auto"}
NEVER = BUCKET | {"restoreFrom": "never"}
WRONG_BUCKET = {"s3": {"url": "s3://backups/sohp"}, "restoreFrom": "auto"}
SOURCE = {"restoreSource": {"url": "s3://backups/original"}}
WRONG_SOURCE = {"restoreSource": {"url": "s3://backups/orignial"}}
OWN_LOCATION = [{"name": "ANVILMQ_BACKUP_LOCATION", "value": "s3://backups/shop/jobs"}]
NOT_RESTORED = (
    "False/BackupNotRestored: the broker started empty, but its backup location has old.db"
)


async def start(harness, **spec):
    """Start a broker whose location is empty, and then put another database's backup there."""
    cluster = Cluster(harness)
    await harness.set_broker(**spec)
    await roll_out(cluster)
    cluster.responses["ListBackups"] = pb.ListBackupsResponse(unrestored_backup="old.db")
    harness.link.calls.clear()
    return cluster


async def roll_out(cluster):
    cluster.harness.pod_ready()
    await cluster.step()
    return await cluster.step()


@pytest.mark.parametrize(
    "before",
    [{}, {"durability": "Relaxed"}, {"backup": NEVER}, {"backup": WRONG_BUCKET}],
    ids=["default Broker", "no backups", "never", "wrong bucket"],
)
async def test_late_restore_is_reported_until_it_is_acknowledged(harness, before):
    cluster = await start(harness, **before)
    await harness.set_broker(backup=AUTO)
    status = await roll_out(cluster)
    assert status["DataIntact"].startswith(NOT_RESTORED)
    assert status["Ready"].startswith("True/Available")
    assert "restoreHoldTime" not in status

    cluster.responses["ListBackups"] = pb.ListBackupsResponse()  # It has made its own backup.
    assert (await cluster.step())["reason"] == "BackupNotRestored"
    assert harness.link.calls.count("ListBackups") == 1
    cluster.annotate("acknowledge-database", "first")
    assert (await cluster.step())["reason"] == "Available"


async def test_restore_ends_the_report(harness):
    cluster = await start(harness)
    await harness.set_broker(backup=AUTO)
    assert (await roll_out(cluster))["reason"] == "BackupNotRestored"
    cluster.serve("second", "old.db")
    assert (await cluster.step())["DataIntact"].startswith("True/Restored")


async def test_first_installation_reports_nothing(harness):
    cluster = await start(harness)
    cluster.responses["ListBackups"] = pb.ListBackupsResponse()
    await harness.set_broker(backup=AUTO)
    status = await roll_out(cluster)
    assert status["database"] == {"id": "first", "reason": "Unchanged"}


async def test_pod_with_the_earlier_location_is_not_asked(harness):
    cluster = await start(harness)
    await harness.set_broker(backup=AUTO)
    await harness.broker_status()
    assert "ListBackups" not in harness.link.calls
    assert (await roll_out(cluster))["reason"] == "BackupNotRestored"


async def test_check_survives_a_failure_right_after_the_stateful_set_has_changed(harness):
    cluster = await start(harness)
    harness.api.put("Broker", {"metadata": {"name": "default"}, "spec": {"backup": AUTO}})
    harness.link.failures["GetServerInfo"] = [RuntimeError("the operator has crashed")]
    await harness.work(broker_key(NAMESPACE))
    assert not harness.link.failures["GetServerInfo"]
    assert (await roll_out(cluster))["reason"] == "BackupNotRestored"


async def test_backup_for_a_new_image_waits_for_the_check(harness):
    cluster = await start(harness)
    harness.link.failures["ListBackups"] = [errors.Unavailable("the bucket is slow")]
    await harness.set_broker(backup=AUTO, image="registry.test/broker:2")
    await roll_out(cluster)
    status = await roll_out(cluster)
    calls = [call for call in harness.link.calls if call in ("ListBackups", "CreateBackup")]
    assert calls == ["ListBackups", "ListBackups", "CreateBackup"]
    assert cluster.image == "registry.test/broker:2"
    assert status["DataIntact"].startswith(NOT_RESTORED)


@pytest.mark.parametrize(
    "edit",
    [{"image": "registry.test/broker:2"}, {"backup": AUTO | {"keep": 3}}],
    ids=["upgrade", "other backup settings"],
)
async def test_broker_that_already_had_auto_is_not_checked_again(harness, edit):
    cluster = await start(harness, backup=AUTO)
    await harness.set_broker(**{"backup": AUTO} | edit)
    assert (await roll_out(cluster))["DataIntact"] == "True/Unchanged: "
    assert "ListBackups" not in harness.link.calls


async def test_new_broker_whose_variables_set_the_location_is_checked(harness):
    cluster = Cluster(harness)
    cluster.responses["ListBackups"] = pb.ListBackupsResponse(unrestored_backup="old.db")
    await harness.set_broker(backup=BUCKET, env=OWN_LOCATION)
    assert (await roll_out(cluster))["DataIntact"].startswith(NOT_RESTORED)


async def test_location_in_the_variables_is_not_taken_for_a_change(harness):
    cluster = await start(harness, backup=AUTO, env=OWN_LOCATION)
    assert (await roll_out(cluster))["database"] == {"id": "first", "reason": "Unchanged"}
    assert "ListBackups" not in harness.link.calls


async def test_new_image_does_not_wait_for_a_location_that_cannot_be_listed(harness):
    cluster = Cluster(harness)
    denial = errors.FailedPrecondition("access denied", reason="STORAGE_OPERATION_FAILED")
    harness.link.failures["ListBackups"] = [denial] * 100
    await harness.set_broker(backup=BUCKET)
    await roll_out(cluster)
    await harness.set_broker(backup=BUCKET, image="registry.test/broker:2")
    status = await roll_out(cluster)
    assert cluster.image == "registry.test/broker:2"
    assert status["imageChanges"][0]["message"].endswith("access denied")


async def test_replaced_database_keeps_its_own_report(harness):
    cluster = await start(harness)
    cluster.serve("second")
    await cluster.step()
    await harness.set_broker(backup=AUTO)
    assert (await roll_out(cluster))["reason"] == "DatabaseReplaced"


def skipped_restores(harness):
    events = [body for key, body in harness.api.objects.items() if key[0] == "Event"]
    return [event["message"] for event in events if event["reason"] == "RestoreSkipped"]


async def test_corrected_location_is_checked_although_the_source_is_unchanged(harness):
    cluster = await start(harness, backup=WRONG_BUCKET | SOURCE)
    await harness.set_broker(backup=AUTO | SOURCE)
    assert (await roll_out(cluster))["DataIntact"].startswith(NOT_RESTORED)
    assert skipped_restores(harness) == []


async def test_corrected_claim_is_checked(harness):
    cluster = await start(harness, backup={"claimName": "anvilmq-backup-a", "restoreFrom": "auto"})
    await harness.set_broker(backup={"claimName": "anvilmq-backup-b", "restoreFrom": "auto"})
    assert "ListBackups" not in harness.link.calls
    assert (await roll_out(cluster))["DataIntact"].startswith(NOT_RESTORED)


@pytest.mark.parametrize(
    ("before", "after"),
    [(AUTO, AUTO | SOURCE), (AUTO | WRONG_SOURCE, AUTO | SOURCE), (AUTO | SOURCE, AUTO)],
    ids=["added", "changed", "removed"],
)
async def test_edit_of_the_source_does_not_report_the_brokers_own_location(harness, before, after):
    cluster = await start(harness, backup=before)
    await harness.set_broker(backup=after)
    assert (await roll_out(cluster))["DataIntact"] == "True/Unchanged: "


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (BUCKET, AUTO | SOURCE),
        (AUTO, BUCKET | SOURCE | {"restoreFrom": "latest"}),
        (AUTO | WRONG_SOURCE, AUTO | SOURCE),
        (
            AUTO | {"restoreSource": {"claimName": "anvilmq-backup-a"}},
            AUTO | {"restoreSource": {"claimName": "anvilmq-backup-b"}},
        ),
    ],
    ids=["no restoreFrom", "no source", "wrong bucket", "wrong claim"],
)
async def test_source_that_reaches_a_running_broker_is_reported_once(harness, before, after):
    cluster = await start(harness, backup=before)
    await harness.set_broker(backup=after)
    await roll_out(cluster)
    await harness.set_broker(backup=after | {"keep": 3})
    await roll_out(cluster)
    (message,) = skipped_restores(harness)
    assert message.startswith("backup.restoreSource is not restored if the volume already has")


@pytest.mark.parametrize("defaults", [{}, AUTO], ids=["no defaults", "default restoreFrom"])
async def test_source_that_follows_the_default_broker_is_reported_once(harness, defaults):
    settings = harness.ctx.settings
    broker_defaults = replace(settings.broker_defaults, backup=defaults)
    harness.ctx.settings = replace(settings, broker_defaults=broker_defaults)
    metadata = {"name": "default", "labels": {"anvilmq.io/implicit": "true"}}
    for spec in ({}, {"backup": AUTO | SOURCE}):
        await harness.apply("Broker", {"metadata": dict(metadata), "spec": spec})
    (message,) = skipped_restores(harness)
    assert message.startswith("backup.restoreSource is not restored")


async def test_source_that_is_corrected_before_the_broker_can_start_is_not_reported(harness):
    latest = BUCKET | {"restoreFrom": "latest"}
    await harness.set_broker(backup=latest | WRONG_SOURCE)
    await harness.set_broker(backup=latest | SOURCE)
    assert skipped_restores(harness) == []
