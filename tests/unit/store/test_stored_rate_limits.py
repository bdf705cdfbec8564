"""The token buckets that versions before 0.11 stored keep limiting their queues and groups."""

import sqlite3
from contextlib import closing

from anvilmq_broker.domain.queues.token_bucket import RateLimit
from anvilmq_broker.store.db.libsql import volume
from tests.support.bundles import configure, new_job
from tests.support.rules import rule
from tests.support.upgrades import convert_old_rows

LIMIT = RateLimit(10, 10_000)
EMPTY_BUCKET = 100_000


def store_empty_bucket(store, data_dir):
    store.store.stop()
    with closing(sqlite3.connect(data_dir / volume.DATABASE)) as connection, connection:
        connection.execute(
            "UPDATE groups SET rate_level = ?, rate_at = ?", (EMPTY_BUCKET, store.now_ms)
        )
    store.reopen()


@rule("4.2")
def test_empty_bucket_of_a_queue_refills_as_it_would_have(store):
    store.send(configure(rate_limit=LIMIT))
    store.add(*[new_job()] * 30)
    convert_old_rows(
        store.store.database,
        f"UPDATE queues SET rate_level = {EMPTY_BUCKET}, rate_at = {store.now_ms}",
    )
    assert store.store.database.execute("SELECT rate_level FROM queues") == [(0,)]
    store.reopen()
    assert store.claim(30) == []
    store.clock.advance(3_000)
    assert len(store.claim(30)) == 3
    store.reopen()
    assert store.claim(30) == []
    store.clock.advance(7_000)
    assert len(store.claim(30)) == 7


@rule("4.2")
def test_empty_bucket_of_a_group_delays_its_next_job_by_one_interval(store, data_dir):
    store.send(configure(group_rate_limit=LIMIT, group_concurrency=9))
    store.add(*[new_job(group_id="g")] * 5)
    store.start()
    store_empty_bucket(store, data_dir)
    for _ in range(2):
        assert store.claim(9) == []
        store.clock.advance(1_000)
        assert len(store.claim(9)) == 1
