"""Where the broker cannot see the free space, a queue's completed jobs have a limit in bytes."""

import pytest

from anvilmq_broker.domain.messages.adding import PolicyPatch
from anvilmq_broker.domain.messages.attempts import LogLine, Report
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.state import State
from tests.support import bundles
from tests.support.graphs import add_graph, step
from tests.support.rules import rule
from tests.unit.conformance.queues.finishing import end

pytestmark = [rule("1.12"), pytest.mark.usefixtures("consistent_store")]

KIB = 1 << 10
DAY = 86_400_000
SPARED = 150


@pytest.fixture(autouse=True)
def large_database(store, monkeypatch):
    """Allow 100 jobs of 10 KiB. tests/e2e/postgres checks when a database is large."""
    monkeypatch.setattr(retention, "MAX_HISTORY_BYTES", 1_000 * KIB)
    monkeypatch.setattr(retention, "SMALL_COUNT", SPARED)
    monkeypatch.setattr(type(store.store.database), "is_larger_than", lambda *_: True)


def complete_300(store, *, data=bytes(10 * KIB), result=b"", lines=0, **fields):
    """Run 300 jobs, prune whenever it is due, and return which of them remain."""
    jobs = []
    for _ in range(30):
        jobs += store.add(*[bundles.new_job(data=data, **fields)] * 10)
        running = store.claim(10)
        log = [LogLine(store.now_ms, "info", "x" * KIB)] * lines
        store.batch(*(Report(bundles.lease(job), lines=log) for job in running))
        store.settle(*(bundles.complete(job, result) for job in running))
        store.clock.advance(1)
        if store.store.prune_at_ms() == 0:
            store.prune_all()
    return [store.exists(job) for job in jobs]


@pytest.mark.parametrize(
    "content", [{}, {"data": b"", "result": bytes(10 * KIB)}, {"data": b"", "lines": 10}]
)
def test_oldest_jobs_beyond_the_limit_are_deleted(store, content):
    kept = complete_300(store, **content)
    assert kept == sorted(kept)
    assert 90 <= sum(kept) <= 110


def test_small_jobs_and_other_queues_are_kept(store):
    quiet = end(store, State.COMPLETED, queue="quiet")
    assert all(complete_300(store, data=bytes(KIB)))
    complete_300(store)
    assert store.exists(quiet)


def test_pass_that_only_measures_is_not_empty_and_so_does_not_delay_retention(store):
    store.add(*[bundles.new_job()] * 20)
    store.settle(*map(bundles.complete, store.claim(20)))
    assert store.prune().rows == 1


def test_limit_still_applies_after_a_restart(store):
    complete_300(store)
    store.reopen()
    complete_300(store)
    assert 90 <= store.store.counts()["mail", State.COMPLETED] <= 110


def test_queue_with_only_a_time_keeps_its_newest_jobs(store):
    store.send(bundles.configure(defaults=PolicyPatch(retain_completed_ms=30 * DAY)))
    kept = complete_300(store)
    assert kept == [False] * (300 - SPARED) + [True] * SPARED


@pytest.mark.parametrize(
    "settings",
    [
        {"defaults": PolicyPatch(retain_completed_ms=30 * DAY), "max_completed": 1_000_000},
        {"defaults": PolicyPatch(retain_completed_ms=retention.FOREVER_MS)},
        {"max_completed": 50_000},
    ],
    ids=["time and count", "forever", "count"],
)
def test_explicit_retention_of_the_queue_is_exempt(store, settings):
    store.send(bundles.configure(**settings))
    assert all(complete_300(store))


def test_own_time_of_a_job_is_exempt(store):
    assert all(complete_300(store, policy=bundles.policy(retain_completed_ms=DAY)))


def test_unfinished_graph_keeps_its_jobs(store):
    graph = add_graph(store, step("load", for_each=[1]), step("approve", "load", signal=0))
    graph.complete("load")
    item = graph["load/0"]
    store.clock.advance(1)
    complete_300(store)
    assert store.exists(item)
