"""A commit that adds and starts one job runs few statements and writes few pages."""

from anvilmq_broker.domain.messages.adding import AddJobs
from tests.support import bundles
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.support.store_driver import StoreDriver, file_store

JOBS = 600
WAL_FRAME_BYTES = 4_096 + 24


def test_statements_and_pages_per_job(tmp_path, monkeypatch):
    store = StoreDriver(lambda: file_store(tmp_path, rng=SeededRandom()), FakeClock())
    job = bundles.new_job(data=bytes(1_024), policy=bundles.policy(max_attempts=5), headers={"traceparent": "0" * 55})
    store.add(job, idle=bundles.slots(1))
    connection, statements = store.store.database.connection, []
    execute, log = connection.execute, tmp_path / "db/anvilmq.db-wal"
    monkeypatch.setattr(connection, "execute", lambda *args: statements.append(args[0]) or execute(*args))
    size = log.stat().st_size
    for seq in range(1, JOBS + 1):
        store.send(AddJobs([job], producer_id="p", seq=seq), idle=bundles.slots(1))
    # These are BEGIN, the epoch check, the job, its payload, the events and COMMIT, with an occasional fold.
    assert len(statements) / JOBS < 6.05
    assert (log.stat().st_size - size) / WAL_FRAME_BYTES / JOBS < 7
    store.store.stop()
