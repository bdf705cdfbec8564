"""The broker and anvilmq.testing work where libsql is not installed, and the libSQL library cannot
be loaded.
"""

import asyncio
import json
import subprocess
import sys

from anvilmq_proto.v1.system_service_pb2 import GetServerInfoRequest
from tests.e2e.processes.load import Load, admin
from tests.support.broker_process import BrokerProcess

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


def logged_drivers(broker):
    lines = [line for line in broker.log.read_text().splitlines() if '"driver"' in line]
    return {record["event"]: record["driver"] for record in map(json.loads, lines)}


def test_first_log_line_names_the_driver_that_the_engine_uses(tmp_path):
    with BrokerProcess(tmp_path) as broker:
        pass
    drivers = logged_drivers(broker)
    assert drivers["broker_starting"] == drivers["engine_serving"]


def test_testing_env_works_without_libsql():
    subprocess.run([sys.executable, "-c", USE_TESTING_ENV], check=True)


async def test_broker_without_libsql_keeps_jobs_across_sigkill(tmp_path):
    (tmp_path / "sitecustomize.py").write_text("import sys; sys.modules['libsql'] = None")
    settings = {
        "PYTHONPATH": str(tmp_path),
        "LD_PRELOAD": "",
        "ANVILMQ_LIBSQL_LIBRARY": str(tmp_path / "missing.so"),
    }
    with BrokerProcess(tmp_path, settings=settings) as broker:
        load = Load(broker.url)
        async with load.app:
            await load.note.add("survivor")
            broker.kill_all()
            await asyncio.to_thread(broker.start)
            async with load.app.worker(queues=["load"]):
                await load.drained()
        async with admin(broker.url) as client:
            assert (await client.get_server_info(GetServerInfoRequest())).store_driver == "sqlite3"
    assert len(load.history.finals) == 1
    assert logged_drivers(broker) == {"broker_starting": "sqlite3", "engine_serving": "sqlite3"}
    assert "ANVILMQ_LIBSQL_LIBRARY has no effect" in broker.log.read_text()
