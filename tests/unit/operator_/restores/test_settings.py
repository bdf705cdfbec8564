"""The defaults for restores, and a `spec.backup` that inherits the default location."""

import pytest

from anvilmq_broker.app import settings as broker_settings
from anvilmq_operator import model
from anvilmq_operator.render import names, statefulset
from anvilmq_operator.render.revisions import Revision
from tests.unit.operator_.harness import running

DEFAULTS = model.BrokerDefaults(backup={"s3": {"url": "s3://all/"}, "schedule": "@hourly"})


def settings(spec, defaults=DEFAULTS):
    """Return the settings that a broker reads from its pod."""
    spec = model.broker_spec(spec | {"auth": {"mode": "None"}}, defaults, "shop")
    broker = model.effective(spec, defaults, "broker:1", "system")
    volume = statefulset.Volume("1Gi", "ReadWriteOnce")
    pod = statefulset.stateful_set(names.Names("shop", "uid"), broker, volume)["spec"]["template"]
    env = {
        one["name"]: one["value"] for one in pod["spec"]["containers"][0]["env"] if "value" in one
    }
    return broker_settings.read([], env)


def test_default_restores_the_namespaces_newest_backup_with_a_hold_or_starts_empty():
    result = settings({})
    assert result.restore_from == "s3://all/shop/"
    assert result.restore_hold
    assert result.restore_allow_empty


def test_auto_has_no_hold_if_it_is_turned_off():
    assert not settings({"backup": {"restoreHold": False}}).restore_hold


def test_backup_without_a_location_inherits_every_unset_field():
    result = settings({"backup": {"restoreFrom": "a.db"}})
    assert (result.backup_location, result.backup_schedule) == ("s3://all/shop", "@hourly")
    assert result.restore_from == "s3://all/shop/a.db"
    assert not result.restore_allow_empty
    assert result.restore_hold


def test_never_starts_empty():
    assert settings({"backup": {"restoreFrom": "never"}}).restore_from == ""


@pytest.mark.parametrize("own", [{}, {"restoreFrom": "latest"}, {"restoreHold": False}])
async def test_running_broker_gets_the_defaults_only_with_its_next_image(harness, monkeypatch, own):
    def pod_template():
        return harness.api.get("StatefulSet", "anvilmq")["spec"]["template"]

    backup = {"claimName": "anvilmq-backups"} | own
    with monkeypatch.context() as patch:
        patch.setattr(
            "anvilmq_operator.render.revisions.LATEST_REVISION", Revision.MANAGED_CLUSTERS
        )
        await harness.set_broker(image="broker:1", backup=backup)
    before = pod_template()
    assert "ANVILMQ_RESTORE_HOLD" not in str(before)
    await harness.converge("Broker", "default")
    assert pod_template() == before

    await harness.set_broker(image="broker:2", backup=backup, suspend=True)
    assert "ANVILMQ_RESTORE_HOLD" in str(pod_template())


@pytest.mark.parametrize(
    ("own", "schedule", "keep"),
    [
        ({}, "@hourly", 48),
        ({"keep": 3}, "@hourly", 3),
        ({"schedule": "@daily"}, "@daily", 7),
        ({"schedule": "never"}, "", 7),
    ],
)
def test_backup_with_its_own_location_inherits_only_a_missing_schedule(own, schedule, keep):
    defaults = model.BrokerDefaults(backup=DEFAULTS.backup | {"keep": 48, "restoreFrom": "never"})
    result = settings({"backup": {"claimName": "anvilmq-backups"} | own}, defaults)
    assert (result.backup_schedule, result.backup_keep) == (schedule, keep)
    assert (result.backup_location, result.restore_from) == ("/backups", "/backups/")


def test_schedule_can_be_turned_off_for_the_default_location():
    assert settings({"backup": {"schedule": "never"}}).backup_schedule == ""


async def test_running_broker_inherits_the_schedule_only_with_its_next_image(tmp_path, monkeypatch):
    backup = {"claimName": "anvilmq-backups"}
    async with running(tmp_path, backup=DEFAULTS.backup) as harness:
        with monkeypatch.context() as patch:
            patch.setattr(
                "anvilmq_operator.render.revisions.LATEST_REVISION", Revision.DEFAULT_RESTORE
            )
            await harness.set_broker(image="broker:1", backup=backup)
        await harness.converge("Broker", "default")
        assert "BACKUP_SCHEDULE" not in str(
            harness.api.get("StatefulSet", "anvilmq")["spec"]["template"]
        )
        await harness.set_broker(image="broker:2", backup=backup, suspend=True)
        assert "BACKUP_SCHEDULE" in str(
            harness.api.get("StatefulSet", "anvilmq")["spec"]["template"]
        )


def test_backup_without_any_location_is_rejected():
    with pytest.raises(model.Malformed, match=r"spec\.backup: set exactly one of s3 and claimName"):
        settings({"backup": {"schedule": "@daily"}}, model.BrokerDefaults())
