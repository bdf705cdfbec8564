"""A change to a whole backlog or flow is split, because a transaction's pages stay in memory."""

import pytest

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.errors import StorageFull
from anvilmq_broker.domain.messages.admin import BulkAction
from anvilmq_broker.domain.messages.attempts import LogLine, Report
from anvilmq_broker.domain.messages.checkpoints import NewStep, SaveSteps
from anvilmq_broker.domain.messages.jobs import DeletedJobs, DeleteJob, RetryJob
from anvilmq_broker.domain.messages.maintenance import FollowClock, ResumeBroker
from tests.support import bundles
from tests.support.bulk_actions import run_bulk
from tests.support.clock import FakeClock
from tests.support.graphs import add_graph, run_deferred_work, step
from tests.support.rng import SeededRandom
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver, file_store
from tests.support.trees import add_flow, node
from tests.unit.conformance.api import Api
from tests.unit.engine.rig import Rig

MIB = 1 << 20
HOUR = 3_600_000
DAY = 24 * HOUR


def open_store(directory):
    return file_store(directory, rng=SeededRandom(), durability="relaxed")


@pytest.fixture
def store(tmp_path):
    driver = StoreDriver(lambda: open_store(tmp_path), FakeClock())
    yield driver
    driver.store.stop()


def record_commit_sizes(sql_store, monkeypatch):
    """Return a list that receives the size of the pages that each later commit changes."""
    database, sizes = sql_store.database, []
    begin, commit = database.begin, database.commit

    def begin_with_empty_log():
        database.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        begin()

    def measure(**options):
        commit(**options)
        sizes.append((database.data_dir / "db/anvilmq.db-wal").stat().st_size)

    monkeypatch.setattr(database, "begin", begin_with_empty_log)
    monkeypatch.setattr(database, "commit", measure)
    return sizes


def add_backlog(store, thousands, **fields):
    for _ in range(thousands):
        store.add(*[bundles.new_job(**fields)] * 1_000)


def hold(store):
    opening = store.reopen()
    store.store.finish_restore(opening, store.now_ms, hold=True)
    store.reopen()


def expiry_times(sql_store):
    return sql_store.database.execute("SELECT DISTINCT expires_at FROM jobs")


@rule("1.9")
async def test_clock_that_is_set_back_shifts_a_backlog_in_small_transactions(tmp_path, monkeypatch):
    async with Rig(open_store(tmp_path)) as rig:
        for batch in range(15):
            keys = [f"order-{batch}-{index}" for index in range(1_000)]
            await rig.add(*[bundles.new_job(key=key, expires_after_ms=DAY) for key in keys])
        sizes = record_commit_sizes(rig.store, monkeypatch)
        rig.clock.set_wall(rig.clock.wall_ms() - HOUR)
        await rig.add_one(expires_after_ms=DAY)
        assert expiry_times(rig.store) == [(rig.clock.wall_ms() + DAY,)]
        assert rig.store.violations() == []
        assert max(sizes) < MIB


@rule("1.9")
def test_interrupted_clock_step_shifts_each_job_once(store, monkeypatch):
    add_backlog(store, 3, expires_after_ms=DAY)
    store.clock.set_wall(store.now_ms - HOUR)

    def interrupt(_idle):
        raise StorageFull("interrupted after the first page")

    monkeypatch.setattr(store.store.database, "maintain", interrupt)
    with pytest.raises(StorageFull):
        store.store.rewind_times(store.now_ms, HOUR)
    assert len(expiry_times(store.store)) == 2

    store.reopen()
    store.store.rewind_times(store.now_ms, HOUR)
    store.send(FollowClock(HOUR))
    assert expiry_times(store.store) == [(store.now_ms + DAY,)]


@rule("8.7")
def test_hold_ends_once_small_transactions_have_restarted_every_limit(store, monkeypatch):
    hold(store)
    add_backlog(store, 15, expires_after_ms=HOUR)
    store.clock.advance(DAY)
    sizes = record_commit_sizes(store.store, monkeypatch)
    assert store.send(ResumeBroker()).resumed
    store.send(ResumeBroker())
    run_deferred_work(store)
    assert max(sizes) < MIB
    assert expiry_times(store.store) == [(store.now_ms + HOUR,)]
    assert store.reopen().restore_held_at_ms == 0


@rule("8.7")
def test_backup_of_a_hold_that_was_ending_stays_on_hold_after_a_restore(store):
    hold(store)
    add_backlog(store, 3, expires_after_ms=HOUR)
    store.clock.advance(DAY)
    store.send(ResumeBroker())
    assert store.reopen().restore_held_at_ms

    hold(store)
    run_deferred_work(store)
    assert store.reopen().restore_held_at_ms


def write_long_logs(store):
    lines = [LogLine(store.now_ms, "info", "x" * 900)] * 1_000
    for running in store.claim(20):
        store.send(Report(bundles.lease(running), lines=lines))
        store.settle(bundles.complete(running))


def add_flow_with_long_logs(store):
    flow = add_flow(store, node("root", *[node(f"item-{index}") for index in range(20)]))
    write_long_logs(store)
    return flow


def records(store):
    """Count the log lines and checkpoints."""
    [(count,)] = store.store.database.execute(
        "SELECT (SELECT count(*) FROM job_logs) + (SELECT count(*) FROM checkpoints)"
    )
    return count


def prune_records(store):
    """Return the log lines and checkpoints that remain before the first pass and after each."""
    counts = [records(store)]
    while store.store.prune_at_ms() == 0:
        store.prune()
        counts.append(records(store))
    assert store.store.violations() == []
    return list(dict.fromkeys(counts))


@pytest.mark.parametrize("action", [BulkAction.DELETE, BulkAction.OBLITERATE])
def test_bulk_action_deletes_the_logs_of_a_flow_in_parts(store, action):
    flow = add_flow_with_long_logs(store)
    run_bulk(store, action, force=True, limit=100)
    assert not store.exists(flow.ref)
    assert prune_records(store) == [20_000, 12_000, 4_000, 0]


def test_deleting_a_flow_by_its_id_deletes_its_logs_in_parts_even_after_a_restart(store):
    flow = add_flow_with_long_logs(store)
    assert store.send(DeleteJob(flow.ref)) == DeletedJobs(21)
    store.reopen()
    assert prune_records(store) == [20_000, 12_000, 4_000, 0]


def test_deleting_a_flow_deletes_its_checkpoints_in_parts(store):
    flow = add_flow(store, node("root", *[node(f"item-{index}") for index in range(20)]))
    for running in store.claim(20):
        lease = bundles.lease(running)
        store.send(SaveSteps([NewStep(lease, f"step-{index}", b"1") for index in range(1_000)]))
        store.settle(bundles.complete(running))
    store.send(DeleteJob(flow.ref))
    assert prune_records(store) == [20_000, 12_000, 4_000, 0]


def test_retry_discards_the_logs_of_a_loop_in_parts(store):
    graph = add_graph(store, step("list"), step("convert", "list", for_each=list(range(20))))
    graph.complete("list")
    write_long_logs(store)
    store.send(RetryJob(graph["list"], force=True))
    assert graph.states()["list"] == "waiting"
    assert prune_records(store) == [20_000, 12_000, 4_000, 0]


async def test_one_request_deletes_a_flow_with_long_logs(store, tmp_path):
    flow = add_flow_with_long_logs(store)
    store.store.stop()
    api = Api(lambda: open_store(tmp_path))
    await api.start()
    job_id = ids.encode(flow.ref.created_ms, flow.ref.number)
    response = await api.call("DeleteJob", job_id=job_id)
    await api.engine.stop()
    assert response.deleted_count == 21


def test_refused_deletion_keeps_the_logs(store):
    flow = add_flow_with_long_logs(store)
    store.start()
    assert store.send(DeleteJob(flow.ref)).reason == "JOB_ACTIVE"
    assert prune_records(store) == [20_000]
