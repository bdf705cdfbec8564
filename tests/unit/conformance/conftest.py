"""Runs the conformance suite on each database listed in ANVILMQ_TEST_DATABASES."""

import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.queues import limits
from anvilmq_broker.engine.inproc import InprocEngine
from anvilmq_broker.store.store import SqlStore
from tests.support import databases
from tests.support.clock import FakeClock
from tests.support.socket_engine import SocketEngine
from tests.support.store_driver import StoreDriver
from tests.unit.conformance.api import Api
from tests.unit.conformance.lab import Lab
from tests.unit.conformance.scheduling import Schedules

OpenStore = Callable[[], SqlStore]


@pytest.fixture
def bounds() -> limits.Limits:
    """No limits. Parametrize `bounds` to override this."""
    return limits.NONE


@pytest.fixture(params=databases.SELECTED)
def open_store(request, rng, bounds) -> Iterator[OpenStore]:
    with databases.temporary(request.param) as create_database:
        yield lambda: SqlStore(create_database(), rng=rng, limits=bounds)


@pytest.fixture
def store(open_store: OpenStore, clock: FakeClock) -> Iterator[StoreDriver]:
    driver = StoreDriver(open_store, clock)
    yield driver
    driver.store.stop()


@pytest.fixture
def consistent_store(store: StoreDriver) -> Iterator[None]:
    """Check the store's invariants after the test."""
    yield
    assert store.store.violations() == []


@pytest.fixture(params=[*databases.SELECTED, f"{databases.PERSISTENT}-socket"])
def lab(request, rng) -> Iterator[Lab]:
    """An in-process engine on each database, and one that is reached through its Unix socket."""
    kind, _, use_socket = request.param.partition("-")
    # pytest's temporary paths can be too long for a Unix socket.
    with (
        databases.temporary(kind) as create_database,
        tempfile.TemporaryDirectory(prefix="anvilmq-") as data_dir,
    ):
        path = Path(data_dir) / "engine"

        def make_engine(store: SqlStore, clock: FakeClock) -> InprocEngine:
            if use_socket:
                return SocketEngine(store, clock, path)
            return InprocEngine(store, clock, held=True)

        yield Lab(lambda: SqlStore(create_database(), rng=rng), make_engine)


@pytest.fixture
async def rig(lab: Lab):
    async with lab.open() as rig:
        yield rig


@pytest.fixture
def schedules(store: StoreDriver) -> Schedules:
    return Schedules(store)


@pytest.fixture
async def api(open_store: OpenStore):
    broker = Api(open_store)
    await broker.start()
    yield broker
    await broker.engine.settle()
    violations = broker.store.violations()
    await broker.engine.stop()
    assert violations == []


@pytest.fixture
def added(store: StoreDriver) -> JobRef:
    """Add a job with the default options."""
    return store.add_one()
