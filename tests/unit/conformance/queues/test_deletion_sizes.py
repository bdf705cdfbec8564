"""A deletion writes a bounded number of bytes, whatever its jobs hold."""

import pytest

from anvilmq_broker.domain.messages.attempts import LogLine, Report
from anvilmq_broker.domain.messages.jobs import DeleteJob
from anvilmq_broker.domain.messages.maintenance import Trim
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.protocol import OverCount
from tests.support.bulk_actions import bulk_batches, run_bulk
from tests.support.bundles import QUEUE, complete, lease, policy
from tests.support.rules import rule

RESULT = bytes(1 << 20)


def finish_with_a_count(store):
    job = store.add_one(policy=policy(keep_completed=1_000))
    store.settle(complete(store.start(), result=RESULT))
    return job


def copied_bytes(store):
    return sum(len(row[5] or b"") for row in store.store.database.run("export_removed_jobs"))


@rule("1.13")
@pytest.mark.parametrize("route", ["delete", "clean", "later count", "count on a full disk"])
def test_large_result_is_not_copied(store, monkeypatch, route):
    job = finish_with_a_count(store)
    if route == "delete":
        store.send(DeleteJob(job))
    elif route == "clean":
        run_bulk(store, "clean", states=[State.COMPLETED])
    else:
        if route == "later count":
            store.clock.advance(retention.LARGE_RESULT_MS)
        else:
            monkeypatch.setattr(store.store.database, "has_capacity", lambda: False)
        store.send(Trim([(QUEUE, int(State.COMPLETED), 0)]))
    assert not store.exists(job)
    assert copied_bytes(store) == 0


@rule("1.13")
def test_count_keeps_every_recent_result_and_copies_them_in_several_transactions(store):
    for _ in range(11):
        finish_with_a_count(store)
    trim = Trim([(QUEUE, int(State.COMPLETED), 1)])
    store.send(trim)
    assert (copied_bytes(store), store.effects) == (6 * len(RESULT), [OverCount(trim)])
    store.send(trim)
    assert (copied_bytes(store), store.effects) == (10 * len(RESULT), [])


def test_retention_reads_at_most_32_mib_of_payloads_in_one_pass(store):
    for _ in range(34):
        store.add_one(data=RESULT, policy=policy(retain_completed_ms=1_000))
        store.settle(complete(store.start()))
    store.clock.advance(2_000)
    assert [store.prune().jobs, store.prune().jobs] == [32, 2]


@pytest.mark.parametrize("route", ["clean", "retention"])
def test_jobs_with_long_logs_are_deleted_a_few_at_a_time(store, route):
    for _ in range(10):
        store.add_one(policy=policy(retain_completed_ms=1_000))
        delivery = store.start()
        store.send(Report(lease(delivery), lines=[LogLine(0, "info", "line")] * 1_000))
        store.settle(complete(delivery))
    if route == "clean":
        batches = [one.changed for one in bulk_batches(store, "clean", states=[State.COMPLETED])]
        assert batches == [5, 5]
    else:
        store.clock.advance(2_000)
        passes = [store.prune(), store.prune()]
        assert [(one.jobs, one.more) for one in passes] == [(8, True), (2, False)]
