"""The number of statements does not grow with the number of queues or priorities."""

from pathlib import Path

from tests.support.bundles import new_job, slots
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.support.store_driver import StoreDriver, file_store
from tests.unit.store.step_recorder import StepRecorder


def recorded(store: StoreDriver) -> StepRecorder:
    sql = store.store.database
    recorder = sql.connection = StepRecorder(sql.connection)
    return recorder


def test_wait_times_for_all_queues_take_one_statement(tmp_path: Path) -> None:
    store = StoreDriver(lambda: file_store(tmp_path, rng=SeededRandom()), FakeClock())
    store.add(
        *(new_job(f"q{n}") for n in range(50)),
        *(new_job(f"later{n}", delay_ms=5_000) for n in range(50)),
    )
    recorder = recorded(store)
    assert len(store.store.waiting_since_ms(store.now_ms)) == 50
    assert [name for name, _ in recorder.recorded] == ["waiting_since_by_priority"]
    store.store.stop()


def workload_statements(data_dir: Path, priorities: int) -> list[str]:
    """Return the statements run by adds and claims while delayed jobs occupy the given number of
    priorities.
    """
    store = StoreDriver(lambda: file_store(data_dir, rng=SeededRandom()), FakeClock())
    store.add(*(new_job(priority=10 + n, delay_ms=5_000) for n in range(priorities)))
    recorder = recorded(store)
    store.add(new_job(priority=5), idle=slots(1))
    store.add(new_job(priority=5), new_job(priority=1_000))
    assert len(store.claim(1)) == 1
    assert len(store.claim(5)) == 1
    store.add(new_job(), idle=slots(1))
    assert store.next_ready_at() == store.now_ms + 5_000
    store.store.stop()
    return [name for name, _ in recorder.recorded]


def test_delayed_priorities_add_no_statements(tmp_path: Path) -> None:
    few, many = (
        workload_statements(tmp_path / str(priorities), priorities) for priorities in (3, 60)
    )
    assert few == many
