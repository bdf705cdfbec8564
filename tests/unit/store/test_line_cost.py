"""What a look at lines costs in statements, however many queues there are."""

from __future__ import annotations

from pathlib import Path

from tests.support.bundles import new_job, slots
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.support.store_driver import StoreDriver, file_store
from tests.unit.store.test_cost import Measured


def noted(store: StoreDriver) -> Measured:
    """From now on the statements of this store are noted."""
    sql = store.store.database
    noting = sql.connection = Measured(sql.connection)
    return noting


def test_how_long_jobs_wait_is_asked_in_one_statement_for_all_queues(tmp_path: Path) -> None:
    store = StoreDriver(lambda: file_store(tmp_path, rng=SeededRandom()), FakeClock())
    store.add(*(new_job(f"q{n}") for n in range(50)), *(new_job(f"later{n}", delay_ms=5_000) for n in range(50)))
    noting = noted(store)
    assert len(store.store.waiting_since_ms(store.now_ms)) == 50
    assert [name for name, _ in noting.noted] == ["waiting_since"]
    store.store.stop()


def statements_of_work(folder: Path, priorities: int) -> list[str]:
    """What an add, a claim that wants more than there is and another add run while so many classes wait for their time."""
    store = StoreDriver(lambda: file_store(folder, rng=SeededRandom()), FakeClock())
    store.add(*(new_job(priority=10 + n, delay_ms=5_000) for n in range(priorities)))
    noting = noted(store)
    store.add(new_job(priority=5), idle=slots(1))
    store.add(new_job(priority=5), new_job(priority=1_000))
    assert len(store.claim(1)) == 1
    assert len(store.claim(5)) == 1
    store.add(new_job(), idle=slots(1))
    assert store.next_ready_at() == store.now_ms + 5_000
    store.store.stop()
    return [name for name, _ in noting.noted]


def test_classes_that_are_not_due_cost_no_statement_each(tmp_path: Path) -> None:
    few, many = (statements_of_work(tmp_path / str(priorities), priorities) for priorities in (3, 60))
    assert few == many
