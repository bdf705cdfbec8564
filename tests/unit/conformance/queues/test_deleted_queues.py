"""A queue that holds nothing leaves no rows and no memory behind."""

import pytest

from anvilmq_broker.domain.messages.admin import BulkAction
from anvilmq_broker.domain.messages.maintenance import Prune, Trim
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.state import State
from tests.support import bundles
from tests.support.bulk_actions import run_bulk
from tests.support.rules import rule
from tests.unit.conformance.queues.finishing import end

pytestmark = [rule("1.11"), pytest.mark.usefixtures("consistent_store")]

DAY = 86_400_000


def stored_queues(store):
    names = sorted(name for (name,) in store.store.database.execute("SELECT name FROM queues"))
    assert sorted(store.store.queue_controls()) == names
    return names


def prune(store):
    """Prune as the engine does. A pass can empty a queue, which the next one deletes."""
    while (due_ms := store.store.prune_at_ms()) is not None and due_ms <= store.now_ms:
        store.prune()


def obliterate(store, queue):
    run_bulk(store, BulkAction.OBLITERATE, queue)


def test_obliterated_queue_leaves_nothing(store):
    end(store, State.COMPLETED, queue="import-1", key="file-1", group_id="customer-1")
    obliterate(store, "import-1")
    assert store.store.prune_at_ms() == 0
    prune(store)
    assert stored_queues(store) == []
    assert store.store.cache.counts == {}
    store.reopen()
    assert store.store.database.execute("SELECT id FROM counts") == []
    assert store.store.database.execute("SELECT id FROM group_counts") == []


def test_queue_that_is_used_again_before_its_row_is_deleted_keeps_its_job(store):
    store.add_one()
    obliterate(store, "mail")
    job = store.add_one()
    prune(store)
    assert bundles.ref(store.start()) == job


@pytest.mark.parametrize("prunes_first", [True, False])
def test_name_can_be_used_in_the_batch_that_deletes_its_row(store, prunes_first):
    store.add_one()
    obliterate(store, "mail")
    store.batch(Trim())  # A commit without events stores the counts.
    commands = [Prune(), bundles.configure(max_active=3)]
    store.batch(*(commands if prunes_first else reversed(commands)))
    job = store.add_one()
    prune(store)
    store.reopen()
    assert store.store.queue_controls()["mail"].settings.max_active == 3
    assert bundles.ref(store.start()) == job


def test_late_retention_count_does_not_recreate_the_queue(store):
    store.add_one()
    obliterate(store, "mail")
    prune(store)
    store.send(Trim([("mail", int(State.COMPLETED), 1)]))
    assert stored_queues(store) == []


def test_restart_before_the_row_is_deleted_does_not_keep_it(store):
    store.add_one()
    obliterate(store, "mail")
    store.reopen()
    assert stored_queues(store) == []


def test_empty_queue_stays_in_an_ordinary_broker(store):
    end(store, State.COMPLETED)
    store.clock.advance(2 * DAY)
    prune(store)
    assert stored_queues(store) == ["mail"]


def test_broker_with_too_many_queues_forgets_only_those_that_hold_nothing(store, monkeypatch):
    monkeypatch.setattr(retention, "MAX_IDLE_QUEUES", 2)
    store.send(bundles.configure("configured", max_active=1))
    store.add_one(queue="waiting")
    week = bundles.policy(receipt_ttl_ms=7 * DAY)
    end(store, State.COMPLETED, queue="keyed", key="order-1", policy=week)
    for number in range(5):
        end(store, State.COMPLETED, queue=f"request-{number}")
    store.clock.advance(2 * DAY)
    prune(store)
    assert stored_queues(store) == ["configured", "keyed", "waiting"]
    store.clock.advance(6 * DAY)
    prune(store)
    assert stored_queues(store) == ["configured", "waiting"]
