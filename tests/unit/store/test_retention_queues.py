"""Pruning examines only the queues that are due, and treats them fairly."""

from collections.abc import Callable
from pathlib import Path

from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.messages.maintenance import Prune, Pruned
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.handlers.maintenance.pruning import MAX_KEYS_PER_PASS
from tests.support import databases
from tests.support.bundles import complete, new_job, policy, slots
from tests.support.clock import FakeClock
from tests.support.graphs import add_graph, run_deferred_work, step
from tests.support.rng import SeededRandom
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver, file_store
from tests.unit.store.step_recorder import StepRecorder

DAY = 24 * 3_600_000


def opened(data_dir: Path) -> StoreDriver:
    data_dir.mkdir()
    databases.skip_migrations(data_dir)
    return StoreDriver(lambda: file_store(data_dir, rng=SeededRandom()), FakeClock())


def add_and_complete(store: StoreDriver, *jobs: NewJob) -> None:
    store.add(*jobs, idle=slots(len(jobs)))
    store.settle(*(complete(one.delivery) for one in store.effects if hasattr(one, "delivery")))


def expire_by_job_retention(store: StoreDriver) -> None:
    add_and_complete(store, new_job("mine", policy=policy(retain_completed_ms=0)))


def expire_by_queue_retention(store: StoreDriver) -> None:
    store.clock.advance(DAY - 1_000)
    add_and_complete(store, new_job("q0"))
    store.clock.advance(1_001 - 500)


def statements(data_dir: Path, queues: int, due: Callable[[StoreDriver], None]) -> list[str]:
    """Return the statements run by one pruning pass when each queue has a finished job."""
    store = opened(data_dir)
    add_and_complete(store, new_job("q0"))
    store.clock.advance(500)
    add_and_complete(store, *(new_job(f"q{n}") for n in range(1, queues)))
    due(store)
    sql = store.store.database
    recorder = sql.connection = StepRecorder(sql.connection)
    at_ms = store.store.prune_at_ms()
    assert at_ms is not None
    assert at_ms <= store.now_ms
    assert store.prune().jobs == 1
    store.store.prune_at_ms()
    store.store.stop()
    return [name for name, _ in recorder.recorded]


@rule("1.12")
def test_queues_that_are_not_due_add_no_statements(tmp_path: Path) -> None:
    for due in (expire_by_job_retention, expire_by_queue_retention):
        few, many = (
            statements(tmp_path / f"{due.__name__}-{queues}", queues, due) for queues in (3, 200)
        )
        assert few == many


@rule("1.12")
def test_many_queues_are_pruned_over_several_passes(tmp_path: Path) -> None:
    store = opened(tmp_path / "store")
    add_and_complete(store, *(new_job(f"q{n}") for n in range(2 * MAX_KEYS_PER_PASS + 5)))
    store.clock.advance(DAY + 1)
    slices = [store.prune() for _ in range(3)]
    assert [(one.jobs, one.more) for one in slices] == [
        (MAX_KEYS_PER_PASS, True),
        (MAX_KEYS_PER_PASS, True),
        (5, False),
    ]
    assert store.store.counts() == {}
    store.store.stop()


@rule("1.12")
def test_large_queue_does_not_starve_other_queues(tmp_path: Path) -> None:
    store = opened(tmp_path / "store")
    add_and_complete(store, *(new_job("full") for _ in range(20)))
    add_and_complete(store, *(new_job("other") for _ in range(2)))
    store.clock.advance(DAY + 1)
    store.prune(5)
    store.prune(5)
    assert store.store.counts() == {("full", State.COMPLETED): 15 - 3}
    store.store.stop()


def test_retention_timers_are_restored_at_startup(tmp_path: Path) -> None:
    store = opened(tmp_path / "store")
    add_and_complete(store, new_job())
    ended_ms = store.now_ms
    store.clock.advance(DAY // 2)
    add_and_complete(store, new_job(), new_job("other"))
    store.reopen()
    assert store.store.prune_at_ms() == ended_ms + DAY + 1
    store.store.stop()


def test_pruning_is_due_again_after_a_rollback(tmp_path: Path) -> None:
    store = opened(tmp_path / "store")
    add_and_complete(store, new_job())
    store.clock.advance(DAY + 1)
    batch = store.store.begin(store.now_ms)
    (applied,) = batch.apply([Prune()], lambda _: None)
    assert isinstance(applied.outcome, Pruned)
    assert applied.outcome.jobs == 1
    batch.rollback()
    assert store.store.prune_at_ms() == 0
    assert store.prune().jobs == 1
    store.store.stop()


def steps_beside_kept_items(data_dir: Path, items: int) -> list[tuple[str, int]]:
    """Return the statements and step counts of pruning one job from a queue with kept items."""
    store = opened(data_dir)
    add_graph(store, step("load", for_each=list(range(items))), step("approve", "load", signal=0))
    run_deferred_work(store)
    store.settle(*map(complete, store.claim(items)))
    run_deferred_work(store)
    store.clock.advance(2 * DAY)
    assert store.prune_all() == 0
    add_and_complete(store, new_job())
    store.clock.advance(2 * DAY)
    sql = store.store.database
    recorder = sql.connection = StepRecorder(sql.connection)
    assert store.prune().jobs == 1
    store.store.stop()
    return recorder.recorded


@rule("1.12")
def test_pass_costs_the_same_however_many_jobs_are_kept_for_graphs(tmp_path: Path) -> None:
    assert steps_beside_kept_items(tmp_path / "many", 900) == steps_beside_kept_items(
        tmp_path / "few", 10
    )
