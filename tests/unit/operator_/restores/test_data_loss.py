"""A Broker reports a loss of its data until someone acknowledges it, and sends notices of other
threats to it.
"""

import msgspec

from anvilmq_monitoring.notices.bodies import Format
from anvilmq_operator import model
from anvilmq_operator.plan.notices import notice_bodies, notice_subjects, notices
from anvilmq_proto.v1 import system_service_pb2 as pb
from tests.unit.operator_.restores.cluster import BACKUP, CLAIM, IMAGE, Cluster


def new_notices(cluster, record=None):
    """Return the lines of the next notice, and the record after it has been sent."""
    record = record or notices.Record()
    resource = model.resource("Broker", cluster.broker)
    subject = notice_subjects.Subject(resource.key, resource.uid, notice_subjects.read(resource))
    situation = notices.Situation(
        subject, cluster.harness.clock.wall_ms(), settle_ms=300_000, repeat_ms=0
    )
    changes = [
        change
        for topic in notices.Topic
        if (change := notices.change_of(topic, subject, record, situation))
    ]
    for change in changes:
        record = msgspec.structs.replace(record, **change.updates)
    text = notice_bodies.body(notice_bodies.Notice("shop", changes, {}), Format.TEXT)["text"]
    return [line.partition(" Run ")[0] for line in text.splitlines()[1:]], record


async def test_new_database_is_reported_until_it_is_acknowledged(cluster):
    assert (await cluster.step())["DataIntact"] == "True/Unchanged: "
    cluster.serve("second")
    for _ in range(2):
        status = await cluster.step()
        assert status["DataIntact"].startswith(
            "False/DatabaseReplaced: the database was replaced without a restore"
        )
    assert status["Ready"] == "True/Available: "
    assert status["reason"] == "DatabaseReplaced"
    assert "anvilmq.io/acknowledge-database=second" in status["DataIntact"]
    assert cluster.api.events() == ["DatabaseReplaced"]
    lines, record = new_notices(cluster)
    assert lines == ["Broker `default` may have lost its data (DatabaseReplaced)."]
    assert new_notices(cluster, record)[0] == []

    cluster.annotate("acknowledge-database", "second")
    assert (await cluster.step())["reason"] == "Available"
    cluster.serve("third")
    assert (await cluster.step())["reason"] == "DatabaseReplaced"
    assert len(new_notices(cluster, record)[0]) == 1


async def test_metric_shows_the_loss(cluster):
    cluster.serve("second")
    await cluster.step()
    cluster.harness.reconciler.resync._measure()
    sample = (
        'anvilmq_operator_broker_data_lost{broker_namespace="shop",reason="DatabaseReplaced"} 1.0'
    )
    assert sample in cluster.harness.ctx.telemetry.text().decode()


async def test_empty_id_is_ignored(cluster):
    cluster.serve("")
    assert (await cluster.step())["database"]["id"] == "first"


async def test_restore_at_startup_ends_a_loss_and_its_hold_sends_a_notice(cluster):
    cluster.serve("second")
    await cluster.step()
    cluster.serve("third", "a.db", restore_held_at_ms=1_000)
    status = await cluster.step()
    assert status["DataIntact"].startswith("True/Restored")
    assert new_notices(cluster)[0] == [
        "Broker `default` has been restored, and starts no jobs until it is resumed (RestoreHeld)."
    ]


async def test_upgrade_during_a_hold_makes_no_backup_with_automatic_restores(harness):
    backup = BACKUP | {"restoreFrom": "auto"}
    cluster = await Cluster(harness).start(backup=backup)
    cluster.serve("second", "a.db", restore_held_at_ms=1_000)
    await cluster.step()
    await cluster.harness.set_broker(backup=backup, image="registry.test/broker:2")
    assert cluster.image == "registry.test/broker:2"
    assert "CreateBackup" not in cluster.harness.link.calls


async def test_new_broker_reports_the_backups_of_another_database(harness):
    cluster = Cluster(harness)
    cluster.responses["ListBackups"] = pb.ListBackupsResponse(unrestored_backup="old.db")
    harness.api.put("Broker", {"metadata": {"name": "default"}, "spec": {"backup": BACKUP}})
    await cluster.step()
    status = await cluster.step()
    assert status["DataIntact"].startswith(
        "False/BackupNotRestored: the broker started empty, but its backup location"
    )
    await cluster.step()
    assert harness.link.calls.count("ListBackups") == 1


async def test_claim_that_is_being_deleted_is_reported_and_stops_an_upgrade(cluster):
    cluster.api.get("PersistentVolumeClaim", CLAIM)["metadata"]["deletionTimestamp"] = (
        "2030-01-01T00:00:00Z"
    )
    await cluster.harness.set_broker(backup=BACKUP, image="registry.test/broker:2")
    status = await cluster.step()
    assert status["reason"] == "VolumeDeleting"
    assert cluster.image == IMAGE
    assert new_notices(cluster)[0] == [
        "Broker `default` will lose its data when it next restarts (VolumeDeleting)."
    ]


async def test_each_series_of_failed_backups_sends_one_notice(cluster):
    record, counts = notices.Record(), []
    for error in ("denied", "still denied", "", "denied"):
        cluster.responses["GetStorageInfo"] = pb.GetStorageInfoResponse(last_backup_error=error)
        cluster.harness.clock.advance(60_000)
        await cluster.step()
        lines, record = new_notices(cluster, record)
        counts.append(len(lines))
    assert counts == [1, 0, 0, 1]
    assert lines == ["Broker `default` cannot make backups (BackupFailed)."]


async def test_status_says_that_calls_keep_failing_until_they_stop(cluster):
    cluster.serve("first", failing_calls=["sessions", "adds"])
    status = await cluster.step()
    assert status["reason"] == "InternalErrors"
    assert status["Ready"] == (
        "True/Available: worker sessions and adds keep failing with internal errors; "
        "see the broker's log"
    )
    cluster.serve("first")
    status = await cluster.step()
    assert status["reason"] == "Available"
    assert "failingCalls" not in status


async def test_only_a_certificate_whose_renewal_is_overdue_sends_a_notice(cluster):
    certificate = {"name": "tls", "expires_at_ms": 1_801_000_000_000}
    cluster.serve("first", certificates=[certificate])
    assert "expiringCertificate" not in await cluster.step()
    assert new_notices(cluster)[0] == []

    cluster.serve("first", certificates=[certificate | {"renewal_overdue": True}])
    assert (await cluster.step())["expiringCertificate"] == {
        "name": "tls",
        "expiryTime": "2027-01-26T21:46:40Z",
    }
    (line,), record = new_notices(cluster)
    assert "has a certificate that must be renewed before it expires (CertificateExpiring)" in line
    assert new_notices(cluster, record)[0] == []

    cluster.serve("first", certificates=[certificate | {"expires_at_ms": 1_809_000_000_000}])
    assert "expiringCertificate" not in await cluster.step()
