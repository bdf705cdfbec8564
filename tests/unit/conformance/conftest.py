"""The stores and brokers that every test of this folder runs against."""

import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from anvilmq_broker.domain.queues import limits
from anvilmq_broker.engine.inproc import InprocEngine
from anvilmq_broker.store import protocol
from anvilmq_broker.store.store import SqlStore
from tests.support import databases
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.support.socket_engine import SocketEngine
from tests.support.store_driver import StoreDriver
from tests.unit.conformance.lab import Lab
from tests.unit.conformance.scheduling import Schedules

OpenStore = Callable[[], protocol.Store]


@pytest.fixture
def clock() -> FakeClock:
    """A clock that stands."""
    return FakeClock()


@pytest.fixture
def rng() -> SeededRandom:
    """The rng that the store is given."""
    return SeededRandom()


@pytest.fixture
def bounds() -> limits.Limits:
    """No bounds; a test that wants some overrides this by parametrizing it."""
    return limits.NONE


@pytest.fixture(params=databases.SELECTED)
def open_store(request, rng, bounds) -> Iterator[OpenStore]:
    with databases.temporary(request.param) as create_database:
        yield lambda: SqlStore(create_database(), rng=rng, limits=bounds)


@pytest.fixture
def store(open_store: OpenStore, clock: FakeClock) -> Iterator[StoreDriver]:
    """A started store."""
    driver = StoreDriver(open_store, clock)
    yield driver
    driver.store.stop()


@pytest.fixture(params=[*databases.SELECTED, f"{databases.SELECTED[-1]}-socket"])
def lab(request, rng) -> Iterator[Lab]:
    """The engine over each store in process, and over the default one through its socket."""
    kind, _, use_socket = request.param.partition("-")
    # The path of a Unix socket is short, pytest's folders are not.
    with databases.temporary(kind) as create_database, tempfile.TemporaryDirectory(prefix="anvilmq-") as folder:
        path = Path(folder) / "engine"

        def make_engine(store: protocol.Store, clock: FakeClock) -> InprocEngine:
            if use_socket:
                return SocketEngine(store, clock, path)
            return InprocEngine(store, clock, held=True)

        yield Lab(lambda: SqlStore(create_database(), rng=rng), make_engine)


@pytest.fixture
def schedules(store: StoreDriver) -> Schedules:
    """The definitions of the started store."""
    return Schedules(store)
