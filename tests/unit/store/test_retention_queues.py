"""Retention looks at the queues that it concerns, however many there are, and at each of them in its turn."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from anvilmq_broker.domain import commands
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.handlers.pruning import MAX_KEYS_PER_PASS
from tests.support.bundles import complete, new_job, policy, slots
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver, file_store
from tests.unit.store.test_cost import Measured

DAY = 24 * 3_600_000


def opened(folder: Path) -> StoreDriver:
    """A store in a folder that is made."""
    folder.mkdir()
    return StoreDriver(lambda: file_store(folder, rng=SeededRandom()), FakeClock())


def end_in(store: StoreDriver, *jobs: commands.NewJob) -> None:
    """Add the jobs, and complete them."""
    store.add(*jobs, idle=slots(len(jobs)))
    store.settle(*(complete(one.delivery) for one in store.effects if hasattr(one, "delivery")))


def keep_short(store: StoreDriver) -> None:
    """One job is over its own retention, in a queue of its own."""
    end_in(store, new_job("mine", policy=policy(retain_completed_ms=0)))


def grow_old(store: StoreDriver) -> None:
    """The oldest job of one queue is over the queue's retention."""
    store.clock.advance(DAY - 1_000)
    end_in(store, new_job("q0"))
    store.clock.advance(1_001 - 500)


def statements(folder: Path, queues: int, due: Callable[[StoreDriver], None]) -> list[str]:
    """What a look, a slice and another look run, with so many queues that have one ended job each."""
    store = opened(folder)
    end_in(store, new_job("q0"))
    store.clock.advance(500)
    end_in(store, *(new_job(f"q{n}") for n in range(1, queues)))
    due(store)
    sql = store.store.database
    noting = sql.connection = Measured(sql.connection)
    at_ms = store.store.prune_at_ms()
    assert at_ms is not None
    assert at_ms <= store.now_ms
    assert store.prune().jobs == 1
    store.store.prune_at_ms()
    store.store.stop()
    return [name for name, _ in noting.noted]


@rule("1.12")
def test_a_slice_runs_no_statement_for_queues_of_which_nothing_is_due(tmp_path: Path) -> None:
    for due in (keep_short, grow_old):
        few, many = (statements(tmp_path / f"{due.__name__}-{queues}", queues, due) for queues in (3, 200))
        assert few == many


@rule("1.12")
def test_more_queues_than_a_slice_looks_at_are_pruned_one_after_the_other(tmp_path: Path) -> None:
    store = opened(tmp_path / "store")
    end_in(store, *(new_job(f"q{n}") for n in range(2 * MAX_KEYS_PER_PASS + 5)))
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
def test_a_queue_with_much_to_remove_does_not_keep_another_waiting(tmp_path: Path) -> None:
    store = opened(tmp_path / "store")
    end_in(store, *(new_job("full") for _ in range(20)))
    end_in(store, *(new_job("other") for _ in range(2)))
    store.clock.advance(DAY + 1)
    store.prune(5)
    store.prune(5)
    assert store.store.counts() == {("full", State.COMPLETED): 15 - 3}
    store.store.stop()


def test_after_a_restart_the_moment_is_known_again(tmp_path: Path) -> None:
    store = opened(tmp_path / "store")
    end_in(store, new_job())
    ended_ms = store.now_ms
    store.clock.advance(DAY // 2)
    end_in(store, new_job(), new_job("other"))
    store.reopen()
    assert store.store.prune_at_ms() == ended_ms + DAY + 1
    store.store.stop()


def test_what_a_slice_would_have_removed_is_found_again_after_a_rollback(tmp_path: Path) -> None:
    store = opened(tmp_path / "store")
    end_in(store, new_job())
    store.clock.advance(DAY + 1)
    batch = store.store.begin(store.now_ms)
    (applied,) = batch.apply([commands.Prune()], lambda _: None)
    assert isinstance(applied.outcome, commands.Pruned)
    assert applied.outcome.jobs == 1
    batch.rollback()
    assert store.store.prune_at_ms() == 0
    assert store.prune().jobs == 1
    store.store.stop()
