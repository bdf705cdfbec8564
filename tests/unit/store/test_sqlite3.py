"""The store on the standard library's sqlite3, which is used where libsql is not installed."""

import sqlite3
import sys

import pytest

from anvilmq_broker.domain.errors import StartupError
from anvilmq_broker.store.db.libsql import drivers
from anvilmq_broker.store.db.sqlite.stdlib import StdlibConnection
from anvilmq_broker.store.memory import MemoryStore
from tests.support.bundles import complete
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.support.store_driver import StoreDriver


@pytest.mark.libsql_package
def test_both_drivers_read_and_write_the_same_file(open_store, clock):
    connections = iter([StdlibConnection, drivers.connect, StdlibConnection])
    store = StoreDriver(
        lambda: open_store(connect=next(connections), startup_check="always"), clock
    )
    job = store.add_one(data=b"payload")
    store.reopen()
    store.settle(complete(store.start(), b"result"))
    store.reopen()
    assert (store.job(job).data, store.job(job).result) == (b"payload", b"result")


@pytest.mark.libsql_package
def test_old_sqlite_falls_back_to_libsql_or_reports_the_required_version(monkeypatch):
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 37, 2))
    store = StoreDriver(lambda: MemoryStore(rng=SeededRandom()), FakeClock())
    assert store.exists(store.add_one())
    assert store.store.database.driver == "libsql"
    monkeypatch.setitem(sys.modules, "libsql", None)
    with pytest.raises(StartupError, match=r"SQLite 3\.38 or later"):
        MemoryStore(rng=SeededRandom())
