"""A commit that adds and starts one job runs few statements and writes few pages."""

import pytest

from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.admin import UpdateJob
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.jobs import GetJob
from tests.support import bundles
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.support.store_driver import StoreDriver, file_store

JOBS = 600
WAL_FRAME_BYTES = 4_096 + 24


@pytest.fixture
def store(tmp_path):
    driver = StoreDriver(lambda: file_store(tmp_path, rng=SeededRandom()), FakeClock())
    yield driver
    driver.store.stop()


@pytest.fixture
def statements(store, monkeypatch):
    connection, executed = store.store.database.connection, []
    execute = connection.execute
    monkeypatch.setattr(
        connection, "execute", lambda *args: executed.append(args[0]) or execute(*args)
    )
    return executed


def test_statements_and_pages_per_job(store, statements, tmp_path):
    job = bundles.new_job(
        data=bytes(1_024), policy=bundles.policy(max_attempts=5), headers={"traceparent": "0" * 55}
    )
    store.add(job, idle=bundles.slots(1))
    statements.clear()
    log = tmp_path / "db/anvilmq.db-wal"
    size = log.stat().st_size
    for seq in range(1, JOBS + 1):
        store.send(AddJobs([job], producer_id="p", seq=seq), idle=bundles.slots(1))
    # These are BEGIN, the epoch check, the job, its payload, the events and COMMIT, with an
    # occasional fold.
    assert len(statements) / JOBS < 6.05
    assert (log.stat().st_size - size) / WAL_FRAME_BYTES / JOBS < 7


def test_concurrent_updates_share_statements(store, statements):
    jobs = store.add(*[bundles.new_job()] * 16)
    statements.clear()
    store.batch(*[UpdateJob(job, data=b"%d" % job.number) for job in jobs])
    assert len(statements) <= 12
    assert [store.job(job).data for job in jobs] == [b"%d" % job.number for job in jobs]


def test_updates_in_one_batch_apply_in_order_and_fail_separately(store):
    first, second = store.add(*[bundles.new_job()] * 2)
    missing = JobRef(second.number, second.created_ms + 1)
    updates = [(first, b"1", 5), (missing, b"2", 6), (second, b"3", 7), (first, b"4", None)]
    applied = store.batch(
        *[UpdateJob(job, data=data, priority=priority) for job, data, priority in updates]
    )
    one, rejected, three, four = (outcome for outcome, _ in applied)
    assert rejected.reason == "JOB_NOT_FOUND"
    assert [(edit.job.data, edit.job.priority) for edit in (one, three, four)] == [
        (b"1", 5),
        (b"3", 7),
        (b"4", 5),
    ]
    assert store.store.violations() == []


def test_concurrent_reads_share_statements(store, statements):
    jobs = store.add(*[bundles.new_job(data=b"%d" % n, labels={"n": str(n)}) for n in range(4)])
    refs = [*jobs, jobs[0], JobRef(jobs[1].number, 1)]
    queries = [GetJob(ref, full=n % 2 == 0, wait=False) for n, ref in enumerate(refs)]
    separately = [store.query(query) for query in queries]
    statements.clear()
    assert store.store.get_jobs(queries, store.now_ms) == separately
    assert len(statements) == 3
