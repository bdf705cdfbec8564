"""Fixtures that provide an empty PostgreSQL schema."""

import pytest

from anvilmq_broker.store.db.postgres.database import PostgresDatabase
from anvilmq_broker.store.store import SqlStore
from tests.support import postgres
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.support.store_driver import StoreDriver


@pytest.fixture
def url():
    with postgres.server().schema() as url:
        yield url


@pytest.fixture
def store(url):
    rng = SeededRandom()
    driver = StoreDriver(lambda: SqlStore(PostgresDatabase(url), rng=rng), FakeClock())
    yield driver
    driver.store.stop()
