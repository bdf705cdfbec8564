"""`restoreFrom: auto`, and a `spec.backup` that inherits the default location."""

import pytest

from anvilmq_broker.app import settings as broker_settings
from anvilmq_operator import model
from anvilmq_operator.render import backup as render

DEFAULTS = model.BrokerDefaults(
    backup={"s3": {"url": "s3://all/"}, "schedule": "@hourly", "restoreFrom": "auto"}
)


def settings(spec, defaults=DEFAULTS):
    return broker_settings.read(
        ["--auth=none"], render.settings(model.broker_spec(spec, defaults, "shop").backup)
    )


def test_auto_restores_the_namespaces_newest_backup_with_a_hold_or_starts_empty():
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


def test_backup_with_its_own_location_inherits_nothing():
    result = settings({"backup": {"claimName": "anvilmq-backups"}})
    assert (result.backup_location, result.backup_schedule, result.restore_from) == (
        "/backups",
        "",
        "",
    )


@pytest.mark.parametrize(
    ("backup", "defaults", "message"),
    [
        ({"schedule": "@daily"}, {}, "spec.backup: set exactly one of s3 and claimName"),
        ({"restoreHold": True}, {"s3": {"url": "s3://all"}}, "no effect without restoreFrom"),
    ],
)
def test_incomplete_backup_is_rejected(backup, defaults, message):
    with pytest.raises(model.Malformed, match=message):
        settings({"backup": backup}, model.BrokerDefaults(backup=defaults))
