"""Fixtures that provide a file store in an empty directory."""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from anvilmq_broker.store.store import SqlStore
from tests.support import databases, libsql_package
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.support.store_driver import StoreDriver, file_store

OpenStore = Callable[..., SqlStore]

collect_ignore = [] if libsql_package.EXPECTED else ["test_driver_quirks.py"]


def pytest_collection_modifyitems(config, items):
    if not libsql_package.EXPECTED:
        config.hook.pytest_deselected(
            items=[item for item in items if item.get_closest_marker("libsql_package")]
        )
        items[:] = [item for item in items if not item.get_closest_marker("libsql_package")]


@pytest.fixture
def data_dir(tmp_path: Path) -> Path:
    return tmp_path / "data"


@pytest.fixture
def open_store(data_dir: Path, rng: SeededRandom, clock: FakeClock) -> Iterator[OpenStore]:
    """Return a factory for unstarted stores. Keyword arguments go to FileDatabase."""
    created: list[SqlStore] = []

    def make(**options: Any) -> SqlStore:
        options.setdefault("monotonic", lambda: clock.monotonic_ms() / 1000)
        created.append(file_store(options.pop("data_dir", data_dir), rng=rng, **options))
        return created[-1]

    yield make
    for store in created:
        store.stop()


@pytest.fixture
def store(open_store: OpenStore, clock: FakeClock, data_dir: Path) -> StoreDriver:
    databases.skip_migrations(data_dir)
    return StoreDriver(open_store, clock)
