"""The token buckets that earlier versions stored keep limiting their queues and groups."""

from anvilmq_broker.domain.queues.rate_limit import RateLimit
from anvilmq_broker.store.db.conversions import m0052_group_windows
from tests.support.bundles import configure, new_job
from tests.support.rules import rule
from tests.support.upgrades import convert_old_rows

LIMIT = RateLimit(10, 10_000)
EMPTY_BUCKET = 100_000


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
def test_group_with_an_empty_bucket_keeps_its_pace_for_one_window(store):
    store.send(configure(group_rate_limit=LIMIT, group_concurrency=99))
    store.add(*[new_job(group_id="g")] * 30)
    database = store.store.database
    database.begin()
    database.execute("UPDATE groups SET rate_level = ?, rate_at = ?", 10_000, store.now_ms)
    database.execute("UPDATE jobs SET ready_at = ? WHERE ready_at > 0", store.now_ms + 1_000)
    m0052_group_windows.convert(database)
    database.commit()
    store.reopen()
    for _ in range(2):
        assert store.claim(30) == []
        store.clock.advance(1_000)
        assert len(store.claim(30)) == 1
    store.clock.advance(10_000)
    assert len(store.claim(30)) == 10
