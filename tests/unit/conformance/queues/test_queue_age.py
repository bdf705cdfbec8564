"""The age of the oldest waiting job in each queue."""

from tests.support.clock import START_MS
from tests.support.store_driver import StoreDriver


def since(store: StoreDriver) -> dict[str, int]:
    """Return when each queue's oldest job started waiting, relative to START_MS."""
    return {
        queue: at - START_MS for queue, at in store.store.waiting_since_ms(store.now_ms).items()
    }


def test_oldest_job_is_found_across_priorities(store: StoreDriver) -> None:
    assert since(store) == {}
    for priority, lifo in ((7, False), (7, False), (0, False), (0, True), (3, True)):
        store.add_one(priority=priority, lifo=lifo)
        assert since(store) == {"mail": 0}
        store.clock.advance(1_000)
    store.add_one(queue="other")
    assert since(store) == {"mail": 0, "other": 5_000}


def test_oldest_job_is_found_among_lifo_jobs(store: StoreDriver) -> None:
    for _ in range(3):
        store.clock.advance(1_000)
        store.add_one(lifo=True)
    assert since(store) == {"mail": 1_000}
    store.start()
    assert since(store) == {"mail": 1_000}
    store.start()
    store.start()
    assert since(store) == {}


def test_delayed_job_ages_from_its_due_time(store: StoreDriver) -> None:
    store.add_one(delay_ms=5_000)
    assert since(store) == {}
    store.clock.advance(6_000)
    assert since(store) == {"mail": 5_000}
