"""A libSQL store on a fresh folder, driven like the engine drives it."""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from anvilmq_broker.store.store import SqlStore
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.support.store_driver import StoreDriver, file_store

OpenStore = Callable[..., SqlStore]


@pytest.fixture
def clock() -> FakeClock:
    """A clock that stands."""
    return FakeClock()


@pytest.fixture
def rng() -> SeededRandom:
    """The rng that the store is given."""
    return SeededRandom()


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """The data folder."""
    return tmp_path / "data"


@pytest.fixture
def open_store(folder: Path, rng: SeededRandom, clock: FakeClock) -> Iterator[OpenStore]:
    """Makes a store over the data folder, not started; further options by name."""
    made: list[SqlStore] = []

    def make(**options: Any) -> SqlStore:
        options.setdefault("monotonic", lambda: clock.monotonic_ms() / 1000)
        made.append(file_store(options.pop("folder", folder), rng=rng, **options))
        return made[-1]

    yield make
    for store in made:
        store.stop()


@pytest.fixture
def store(open_store: OpenStore, clock: FakeClock) -> StoreDriver:
    """A started store."""
    return StoreDriver(open_store, clock)
