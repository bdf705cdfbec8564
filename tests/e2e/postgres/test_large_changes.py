"""PostgreSQL pages through a backlog when the clock is set back or a hold ends."""

from anvilmq_broker.domain.messages.deduplication import Deduplication, Mode
from anvilmq_broker.domain.messages.maintenance import FollowClock, ResumeBroker
from tests.support import bundles
from tests.support.graphs import run_deferred_work

HOUR = 3_600_000


def add_backlog(store):
    for batch in range(3):
        keys = [f"order-{batch}-{index}" for index in range(700)]
        store.add(*[bundles.new_job(key=key, group_id=key, expires_after_ms=HOUR) for key in keys])


def times(store, table):
    return store.store.database.execute(f"SELECT DISTINCT expires_at FROM {table}")


def test_clock_step_shifts_every_page_and_later_batches_commit(store):
    add_backlog(store)
    store.add_one(expires_after_ms=HOUR, deduplication=Deduplication("d", Mode.THROTTLE, HOUR))
    store.clock.set_wall(store.now_ms - HOUR)
    store.store.rewind_times(store.now_ms, HOUR)
    store.send(FollowClock(HOUR))
    run_deferred_work(store)
    assert times(store, "jobs") == [(store.now_ms + HOUR,)]
    assert times(store, "dedup") == [(store.now_ms + HOUR,)]
    assert store.store.violations() == []
    assert len(store.claim(5)) == 5


def test_hold_restarts_every_page_of_time_limits(store):
    store.store.finish_restore(store.opening, store.now_ms, hold=True)
    store.reopen()
    add_backlog(store)
    store.clock.advance(2 * HOUR)
    store.send(ResumeBroker())
    run_deferred_work(store)
    assert times(store, "jobs") == [(store.now_ms + HOUR,)]
    assert store.reopen().restore_held_at_ms == 0
