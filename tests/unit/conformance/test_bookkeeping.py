"""Counters, counts and producer responses are whole both before and after they are folded."""

import pytest

from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.queues import limits, retention
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.rows import bookkeeping
from tests.support.bundles import QUEUE, complete, new_job, policy, release

pytestmark = pytest.mark.usefixtures("consistent_store")


def add(store, seq, producer="p", **fields):
    return store.send(AddJobs([new_job(**fields)], producer_id=producer, seq=seq))


@pytest.mark.parametrize("commits", range(1, 8))
def test_restart_restores_the_bookkeeping_at_any_point_between_folds(store, monkeypatch, commits):
    monkeypatch.setattr(bookkeeping, "MAX_COMMITS", 3)
    for seq in range(1, commits + 1):
        store.clock.advance(1)
        last = add(store, seq)
    store.settle(release(store.start()))
    assert store.store.violations() == []
    before = store.store.export()
    assert store.reopen().counts == {(QUEUE, State.WAITING): commits}
    assert store.store.export() == before
    assert add(store, commits).first_number == last.first_number
    assert add(store, commits + 1).first_number == last.first_number + 1


@pytest.mark.parametrize("bounds", [limits.Limits(max_events=1)])
def test_pruning_the_event_log_loses_no_bookkeeping(store):
    first = add(store, 1, policy=policy(retain_completed_ms=0))
    add(store, 1, "other", queue="other")
    store.settle(complete(store.start()))
    store.prune_all()
    assert store.reopen().counts == {("other", State.WAITING): 1}
    assert add(store, 1).first_number == first.first_number


def test_uncached_response_is_not_replaced_by_an_older_unfolded_one(store):
    add(store, 1, key="k")
    duplicate = add(store, 2, key="k")
    assert duplicate.earlier
    store.reopen()
    assert add(store, 2, key="other").earlier == duplicate.earlier


def test_producer_is_forgotten_by_its_latest_request_even_if_that_is_unfolded(store):
    add(store, 1)
    store.reopen()
    store.clock.advance(retention.PRODUCER_IDLE_MS)
    add(store, 2)
    add(store, 1, "idle")
    store.clock.advance(1)
    store.prune_all()
    assert [(name, seq) for name, seq, *_ in store.rows()["producers"]] == [("idle", 1), ("p", 2)]
    add(store, 1, "late")
    store.clock.advance(retention.PRODUCER_IDLE_MS + 1)
    store.prune_all()
    store.reopen()
    assert store.rows()["producers"] == []
