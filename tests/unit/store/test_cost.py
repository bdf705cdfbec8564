"""The cost of a command does not depend on the number of stored jobs.

Cost is measured in SQLite virtual machine steps, which count the rows visited but not the depth of
an index.
"""

from pathlib import Path

import pytest

from anvilmq_broker.store import recovery
from anvilmq_broker.store.db import migrations, statements
from anvilmq_broker.store.db.libsql import drivers
from anvilmq_broker.store.db.sqlite.database import SqliteDatabase
from tests.support import priorities
from tests.support.clock import START_MS, FakeClock
from tests.support.rng import SeededRandom
from tests.support.store_driver import StoreDriver, file_store
from tests.unit.store.hot_statements import hot
from tests.unit.store.step_recorder import StepRecorder
from tests.unit.store.workload import (
    FILL,
    workload,
)

Steps = dict[str, list[tuple[str, int]]]
"""The statements that each operation ran, with their step counts."""


def create_database(data_dir: Path, jobs: int) -> None:
    """Create a database in which half of the jobs are delayed, 5% are completed, and a few rows
    have expired.
    """
    (data_dir / "db").mkdir(parents=True)
    connection = drivers.connect(data_dir / "db" / "anvilmq.db")
    connection.execute("PRAGMA journal_mode = OFF")
    connection.execute("PRAGMA synchronous = OFF")
    migrations.migrate(SqliteDatabase(connection), migrations.load("sqlite"))
    connection.execute("BEGIN")
    for text in FILL:
        connection.execute(text.replace(":t", str(START_MS)).replace(":jobs", str(jobs)))
    connection.execute("COMMIT")
    connection.close()


def measured(data_dir: Path, jobs: int) -> Steps:
    """Measure the whole workload on a database of the given size."""
    create_database(data_dir, jobs)
    driver = StoreDriver(lambda: file_store(data_dir, rng=SeededRandom()), FakeClock())
    store = driver.store
    recorder = StepRecorder(store.database.connection)
    store.database.connection = recorder
    recovery.recover(store.database)
    store.database.connection.execute("UPDATE engine SET epoch = epoch - 1")
    steps: Steps = {"start": recorder.recorded}
    recorder.recorded = []
    for name in workload(driver):
        steps[name], recorder.recorded = recorder.recorded, []
    assert store.violations() == []
    store.stop()
    return steps


@pytest.fixture(scope="module")
def steps(tmp_path_factory: pytest.TempPathFactory) -> tuple[Steps, Steps]:
    data_dir = tmp_path_factory.mktemp("cost")
    return measured(data_dir / "small", 1_000), measured(data_dir / "large", 100_000)


def test_cost_is_the_same_with_1000_and_100000_jobs(steps: tuple[Steps, Steps]) -> None:
    small, large = steps
    differing = {
        what: [pair for pair in zip(small[what], large[what], strict=False) if pair[0] != pair[1]]
        for what in small
        if small[what] != large[what]
    }
    # Setting the clock far back is rare, and has to visit every job and receipt.
    followed = {small[0] for small, _ in differing.pop("set the clock back")}
    assert followed <= {
        "future_deadlines",
        "future_finish_times",
        "future_receipts",
        "rewind_ready_times",
    }
    assert differing == {}


def test_every_hot_statement_was_measured(steps: tuple[Steps, Steps]) -> None:
    measured_names = {name for recorded in steps[0].values() for name, _ in recorded}
    assert (
        sorted(name for name in statements.load() if hot(name) and name not in measured_names) == []
    )


def test_no_operation_pins_the_wal(tmp_path: Path) -> None:
    create_database(tmp_path, 1_000)
    driver = StoreDriver(lambda: file_store(tmp_path, rng=SeededRandom()), FakeClock())
    connection = driver.store.database.connection
    pinned = [
        did
        for did in workload(driver)
        if connection.execute("PRAGMA wal_checkpoint(TRUNCATE)") != [(0, 0, 0)]
    ]
    driver.store.stop()
    assert pinned == []


def test_step_counts_detect_a_table_scan(tmp_path: Path) -> None:
    recorded = []
    for jobs in (100, 200):
        create_database(tmp_path / str(jobs), jobs)
        connection = StepRecorder(drivers.connect(tmp_path / str(jobs) / "db" / "anvilmq.db"))
        connection._names = {"SELECT count(*) FROM jobs WHERE name = 1": "walk"}
        connection.execute("SELECT count(*) FROM jobs WHERE name = 1")
        recorded += connection.recorded
        connection.close()
    assert recorded[0] != recorded[1]


def test_steps_do_not_grow_with_the_number_of_priorities(tmp_path, monkeypatch):
    def steps_by_operation(count):
        driver = StoreDriver(
            lambda: file_store(tmp_path / str(count), rng=SeededRandom()), FakeClock()
        )
        priorities.fill(driver, count)
        recorder = driver.store.database.connection = StepRecorder(driver.store.database.connection)
        totals = {}
        for operation in priorities.workload(driver):
            totals[operation], recorder.recorded = sum(steps for _, steps in recorder.recorded), []
        driver.store.stop()
        return totals

    monkeypatch.setattr("anvilmq_broker.store.queries.demand_queries.MAX_RUNNABLE", 100)
    few, many = steps_by_operation(1_000), steps_by_operation(20_000)
    # A search visits up to 128 blocks, but 1,000 priorities fill only 8.
    assert {
        operation: (few[operation], steps)
        for operation, steps in many.items()
        if steps > 2.5 * few[operation]
    } == {}
