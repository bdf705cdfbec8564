"""After a restore, `doctor` counts the ticks whose outcomes are unknown."""

import pytest
from msgspec.structs import replace

from anvilmq_broker.domain.messages.schedulers import SchedulerSpec, UpsertScheduler
from anvilmq_broker.domain.messages.storage import RestoreOrigin
from anvilmq_broker.store import protocol
from anvilmq_broker.store.store import SqlStore
from anvilmq_cli.admin import unknown_ticks
from tests.support import restores
from tests.support.bundles import new_job
from tests.unit.cli.broker import NOW_MS, Broker

BACKUP_MS = NOW_MS - 180_000


@pytest.fixture
def broker(monkeypatch):
    """A broker on hold, whose backup precedes the ticks at 17:44, 17:45 and 17:46."""
    start = SqlStore.start

    def start_restored(store):
        start(store)
        spec = SchedulerSpec(every_ms=60_000, job=new_job("mail"))
        batch = store.begin(BACKUP_MS)
        batch.apply([UpsertScheduler("digest", spec)], protocol.no_slot)
        batch.commit()
        return restores.restore_in_place(store, NOW_MS)

    monkeypatch.setattr(SqlStore, "start", start_restored)
    with Broker() as started:
        # Only a broker with its own processes reports its origin.
        connection = started._transport.broker._broker
        origin = RestoreOrigin(NOW_MS, "a.db", BACKUP_MS)
        connection.hello = replace(connection.hello, restore_origin=origin)
        yield started


def findings(shell):
    checks = shell.run("doctor -o json").json["checks"]
    return [(one["status"], one["detail"]) for one in checks if one["check"] == "ticks"]


def test_unknown_ticks_are_counted_beside_those_that_the_hold_has_missed(shell, broker):
    broker.advance(120)
    shell.run("admin resume")
    broker.advance(1)
    assert findings(shell) == [
        ("warning", "Scheduler digest has ticks that did not complete. 1 missed since 2030-03-17."),
        ("warning", "unknown after the restore: digest (3)"),
    ]


def test_remedy_accounts_for_each_unknown_tick(shell, broker, monkeypatch):
    monkeypatch.setattr(unknown_ticks, "_PAGE_SIZE", 1)
    shell.run("admin resume")
    (period,) = shell.run("schedule history digest --outcome unknown -o json").json["items"]
    assert int(period["count"]) == 3
    shell.run(
        "schedule mark-done digest --from 2030-03-17T17:45:00Z --to 2030-03-17T17:45:30Z --yes"
    )
    assert findings(shell) == [("warning", "unknown after the restore: digest (2)")]
    shell.run("schedule mark-done digest --from today --to 2030-03-17T17:44:30Z --yes")
    broker.call("TriggerScheduler", name="digest", tick_at_ms=int(period["lastAtMs"]))
    assert findings(shell) == []


def test_unknown_ticks_of_an_old_restore_are_not_reported(shell, broker, monkeypatch):
    monkeypatch.setattr(unknown_ticks, "_SHOWN_MS", 10_000)
    shell.run("admin resume")
    broker.advance(10)
    assert findings(shell) == [("warning", "unknown after the restore: digest (3)")]
    broker.advance(1)
    assert findings(shell) == []
