"""The store on the standard library's sqlite3, which is used where libsql is not installed."""

import asyncio
import re
import sqlite3
import subprocess
import sys

import pytest

from anvilmq_broker.domain.errors import StartupError
from anvilmq_broker.store.db.libsql.driver import LibsqlConnection
from anvilmq_broker.store.db.sqlite.stdlib import StdlibConnection
from anvilmq_broker.store.memory import MemoryStore
from tests.e2e.processes.load import Load
from tests.support.broker_process import BrokerProcess
from tests.support.bundles import complete
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.support.store_driver import StoreDriver

USE_TESTING_ENV = """
import asyncio, sys
sys.modules["libsql"] = None
import anvilmq
from anvilmq import testing
app = anvilmq.Anvil()

@app.job(queue="math")
async def double(job: anvilmq.Job, number: int) -> int:
    return number * 2

async def main():
    async with testing.env(app):
        assert await (await double.add(21)).result() == 42

asyncio.run(main())
assert "anvilmq_broker.store.db.libsql.volume" not in sys.modules
"""


def test_testing_env_works_without_libsql():
    subprocess.run([sys.executable, "-c", USE_TESTING_ENV], check=True)


async def test_broker_without_libsql_keeps_jobs_across_sigkill(tmp_path):
    (tmp_path / "sitecustomize.py").write_text("import sys; sys.modules['libsql'] = None")
    with BrokerProcess(tmp_path, settings={"PYTHONPATH": str(tmp_path)}) as broker:
        load = Load(broker.url)
        async with load.app:
            await load.note.add("survivor")
            broker.kill_all()
            await asyncio.to_thread(broker.start)
            async with load.app.worker(queues=["load"]):
                await load.drained()
    assert len(load.history.finals) == 1
    assert re.search(r"driver\W+sqlite3", broker.log.read_text())


def test_both_drivers_read_and_write_the_same_file(open_store, clock):
    connections = iter([StdlibConnection, LibsqlConnection, StdlibConnection])
    store = StoreDriver(lambda: open_store(connect=next(connections), startup_check="always"), clock)
    job = store.add_one(data=b"payload")
    store.reopen()
    store.settle(complete(store.start(), b"result"))
    store.reopen()
    assert (store.job(job).data, store.job(job).result) == (b"payload", b"result")


def test_old_sqlite_falls_back_to_libsql_or_reports_the_required_version(monkeypatch):
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 37, 2))
    store = StoreDriver(lambda: MemoryStore(rng=SeededRandom()), FakeClock())
    assert store.exists(store.add_one())
    assert store.store.database.driver == "libsql"
    monkeypatch.setitem(sys.modules, "libsql", None)
    with pytest.raises(StartupError, match=r"SQLite 3\.38 or later"):
        MemoryStore(rng=SeededRandom())
