"""A Broker with `spec.backup` is backed up before its image changes."""

import json

import pytest

from anvilmq import errors
from anvilmq_monitoring.notices.bodies import Format
from anvilmq_operator import conditions, model
from anvilmq_operator.controllers.upgrades import upgrade_backups
from anvilmq_operator.plan.notices import notice_bodies, notice_subjects, notices
from anvilmq_proto.v1.system_service_pb2 import (
    CreateBackupResponse,
    GetServerInfoResponse,
    GetStorageInfoResponse,
)
from tests.unit.operator_.builders import make_claim
from tests.unit.operator_.upgrades.fleet import BAD, NEW, OLD

BACKUP = {"claimName": "anvilmq-backups"}
NAME = "anvilmq-20270115T080000.000Z-before-upgrade.db"
NOT_BACKED_UP = (
    "Broker `default` has been given a new image although its backup failed (NotBackedUp)."
)


@pytest.fixture
def backups(fleet):
    """Provide the label of each requested backup, with the first Broker's image at that time."""
    requests = []

    def create(request):
        requests.append((request.label, fleet.image("alpha")))
        return CreateBackupResponse(path=NAME)

    fleet.harness.link.responses["CreateBackup"] = create
    return requests


def keep_busy(fleet):
    fleet.harness.link.failures["CreateBackup"] = [
        errors.ResourceExhausted("busy", reason="OVERLOADED")
    ] * 100


def changes(fleet):
    records = fleet.status("alpha")["imageChanges"]
    return [
        (item["previousImage"], item["image"], item.get("backup") or item.get("message"))
        for item in records
    ]


def new_notices(fleet, **reported):
    """Return the first sentence of each line that a notice would have about the Broker."""
    resource = model.resource("Broker", fleet.api.get("Broker", "default", "alpha"))
    subject = notice_subjects.Subject(resource.key, resource.uid, notice_subjects.read(resource))
    now_ms = fleet.harness.clock.wall_ms()
    situation = notices.Situation(subject, now_ms, settle_ms=86_400_000, repeat_ms=0)
    record = notices.Record(**reported)
    news = [notices.change_of(topic, subject, record, situation) for topic in notices.Topic]
    notice = notice_bodies.Notice("alpha", [change for change in news if change], {})
    text = notice_bodies.body(notice, Format.TEXT)["text"]
    return [line.partition(" Run ")[0] for line in text.splitlines()[1:]]


async def test_backup_is_made_once_and_survives_a_rollback_in_the_status(fleet, backups):
    await fleet.create("alpha", backup=BACKUP)
    fleet.api.fail(500, method="PATCH", kind="StatefulSet")
    await fleet.restart(BAD)
    assert fleet.image("alpha") == OLD
    await fleet.restart()
    await fleet.roll_out("alpha")
    assert (fleet.image("alpha"), backups) == (BAD, [("before-upgrade", OLD)])
    assert fleet.api.events().count("BackedUp") == 1

    await fleet.restart(OLD)
    assert changes(fleet) == [
        (BAD, OLD, "there is no backup, because the broker was not responding"),
        (OLD, BAD, NAME),
    ]


async def test_edit_of_the_image_is_backed_up_but_undoing_it_is_not(fleet, backups):
    await fleet.create("alpha", backup=BACKUP)
    await fleet.edit("alpha", backup=BACKUP, image=NEW)
    await fleet.roll_out("alpha")
    await fleet.edit("alpha", backup=BACKUP | {"restoreFrom": NAME}, image=OLD, suspend=True)
    assert (fleet.image("alpha"), backups) == (OLD, [("before-upgrade", OLD)])
    assert changes(fleet) == [
        (NEW, OLD, "there is no backup, because the Broker is suspended"),
        (OLD, NEW, NAME),
    ]


async def test_changes_without_a_backup_do_not_displace_one_that_has_it(fleet, backups):
    await fleet.create("alpha", backup=BACKUP)
    await fleet.restart(NEW)
    for number in range(5):
        await fleet.edit("alpha", backup=BACKUP, image=f"registry.test/mine:{number}", suspend=True)
    assert len(changes(fleet)) == 4
    assert changes(fleet)[0][1] == "registry.test/mine:4"
    assert changes(fleet)[-1] == (OLD, NEW, NAME)


async def test_status_says_that_a_broker_without_spec_backup_has_none(fleet, backups):
    await fleet.create("alpha")
    await fleet.restart(NEW)
    assert (changes(fleet), backups) == (
        [(OLD, NEW, "there is no backup, because spec.backup is not set")],
        [],
    )
    await fleet.roll_out("alpha")
    assert new_notices(fleet) == []


async def test_failed_backup_is_reported_and_the_upgrade_continues(fleet):
    await fleet.create("alpha", backup=BACKUP)
    fleet.harness.link.failures["CreateBackup"] = [
        errors.ResourceExhausted("the disk is full", reason="STORAGE_FULL")
    ]
    await fleet.restart(NEW)
    assert fleet.image("alpha") == NEW
    assert (
        "there is no backup, because it failed: STORAGE_FULL: the disk is full"
        in changes(fleet)[0][2]
    )
    assert "NotBackedUp" in fleet.api.events()
    await fleet.roll_out("alpha")
    assert new_notices(fleet) == [NOT_BACKED_UP]
    change_time = fleet.status("alpha")["imageChanges"][0]["time"]
    assert new_notices(fleet, upgrade_backup=change_time) == []


async def test_slow_backup_blocks_no_other_broker_and_does_not_shorten_the_turn(fleet):
    await fleet.create("alpha", "beta", backup=BACKUP)
    keep_busy(fleet)
    await fleet.restart(NEW)
    assert (fleet.image("alpha"), fleet.reason("alpha"), fleet.reason("alpha", "Ready")) == (
        OLD,
        "BackingUp",
        "Available",
    )
    await fleet.edit("beta", backup=BACKUP, durability="Relaxed")
    assert "relaxed" in json.dumps(fleet.workload("beta"))

    await fleet.let_time_run_out("alpha")
    await fleet.reconcile("alpha")
    assert changes(fleet) == [
        (OLD, NEW, "there is no backup, because it did not finish within 600 seconds")
    ]
    assert (fleet.image("alpha"), fleet.reason("alpha")) == (NEW, "Upgrading")
    await fleet.reconcile("alpha")
    assert new_notices(fleet) == [NOT_BACKED_UP]


async def test_backup_that_finishes_while_the_operator_is_down_is_not_repeated(fleet, backups):
    await fleet.create("alpha", backup=BACKUP)
    keep_busy(fleet)
    await fleet.restart(NEW)
    finished = GetStorageInfoResponse(
        last_backup_path=NAME, last_backup_at_ms=fleet.harness.clock.wall_ms()
    )
    fleet.harness.link.responses["GetStorageInfo"] = finished
    fleet.harness.link.failures.clear()
    fleet.harness.clock.advance(3_600_000)
    await fleet.restart()
    assert (changes(fleet), backups) == ([(OLD, NEW, NAME)], [])


async def test_location_that_is_as_new_as_the_image_is_applied_first(fleet, backups):
    await fleet.create("alpha")
    await fleet.edit("alpha", backup=BACKUP, image=NEW)
    assert (fleet.image("alpha"), backups) == (OLD, [])
    await fleet.roll_out("alpha")
    assert (fleet.image("alpha"), changes(fleet)) == (NEW, [(OLD, NEW, NAME)])


async def test_unsupported_broker_is_reported_and_then_backed_up_and_upgraded(fleet, backups):
    fleet.harness.link.responses["GetServerInfo"] = GetServerInfoResponse(version="0.10.0")
    await fleet.create("alpha", backup=BACKUP)
    stalled = conditions.find(fleet.status("alpha"), "Stalled")
    assert stalled["reason"] == "BrokerTooOld"
    assert stalled["message"].startswith("broker version 0.10.0 is not supported")

    await fleet.edit("alpha", backup=BACKUP, image=NEW)
    assert fleet.status("alpha")["imageChanges"][0]["backup"]
    assert fleet.image("alpha") == NEW


@pytest.mark.parametrize(("returns", "backup"), [(True, NAME), (False, None)])
async def test_broker_that_has_just_become_unready_is_awaited_for_its_backup(
    fleet, backups, returns, backup
):
    await fleet.create("alpha", backup=BACKUP)
    await fleet.roll_out("alpha", readyReplicas=0)
    await fleet.restart(NEW)
    assert fleet.image("alpha") == OLD
    fleet.harness.clock.advance(120_000)
    await fleet.roll_out("alpha", readyReplicas=int(returns))
    assert (fleet.image("alpha"), fleet.status("alpha")["imageChanges"][0].get("backup")) == (
        NEW,
        backup,
    )


async def test_upgrade_after_an_earlier_operator_undid_it_gets_a_new_backup(fleet, backups):
    await fleet.create("alpha", backup=BACKUP)
    await fleet.restart(NEW)
    fleet.make_released("alpha")
    fleet.workload("alpha")["spec"]["template"]["spec"]["containers"][0]["image"] = OLD
    fleet.status("alpha")["image"] = OLD
    fleet.workload("alpha")["status"]["observedGeneration"] += 1
    await fleet.restart()
    assert backups == [("before-upgrade", OLD)] * 2


@pytest.mark.parametrize(
    ("restore_from", "outcome"),
    [
        ("latest", NAME),
        ("auto", "there is no backup, because the broker is on hold after a restore"),
    ],
)
async def test_hold_prevents_the_backup_only_with_automatic_restores(
    fleet, backups, restore_from, outcome
):
    info = GetServerInfoResponse(version="0.11.0", restore_held_at_ms=86_400_000)
    fleet.harness.link.responses["GetServerInfo"] = info
    await fleet.create("alpha", backup=BACKUP | {"restoreFrom": restore_from, "restoreHold": True})
    await fleet.restart(NEW)
    assert changes(fleet) == [(OLD, NEW, outcome)]


async def test_broker_that_cannot_make_backups_is_upgraded_without_waiting(fleet):
    await fleet.create("alpha", backup=BACKUP)
    fleet.harness.link.failures["CreateBackup"] = [errors.Unimplemented("unknown method")]
    await fleet.restart(NEW)
    assert fleet.image("alpha") == NEW
    assert "NotBackedUp" in fleet.api.events()


async def test_broker_that_stopped_while_the_operator_was_down_is_awaited_for_its_backup(
    fleet, backups
):
    await fleet.create("alpha", backup=BACKUP)
    fleet.workload("alpha")["status"]["readyReplicas"] = 0
    await fleet.restart(NEW)
    assert fleet.image("alpha") == OLD

    await fleet.roll_out("alpha")
    assert changes(fleet) == [(OLD, NEW, NAME)]


async def test_broker_that_has_never_responded_is_not_awaited_for_its_backup(fleet, backups):
    await fleet.create("alpha", backup=BACKUP)
    await fleet.roll_out("alpha", readyReplicas=0)
    del fleet.status("alpha")["version"]
    await fleet.restart(NEW)
    assert (fleet.image("alpha"), backups) == (NEW, [])


async def test_backup_that_was_queued_twice_is_made_once(fleet, backups):
    await fleet.create("alpha", backup=BACKUP)
    await fleet.restart(NEW)
    await fleet.harness.work(model.Key(upgrade_backups.BACKUP, "alpha", NEW))
    assert backups == [("before-upgrade", OLD)]


async def test_edit_of_the_image_and_the_volume_waits_for_the_new_backup_location(fleet, backups):
    fleet.api.put("PersistentVolumeClaim", make_claim(), "alpha")
    await fleet.create("alpha")
    # A larger volume makes the operator delete the StatefulSet and create it again.
    await fleet.edit("alpha", image=NEW, backup=BACKUP, storage={"size": "20Gi"})
    assert "DELETE StatefulSet/anvilmq" in fleet.api.writes()
    assert (fleet.image("alpha"), backups) == (OLD, [])

    await fleet.roll_out("alpha")
    assert (fleet.image("alpha"), backups) == (NEW, [("before-upgrade", OLD)])
