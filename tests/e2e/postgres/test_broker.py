"""A real broker process on PostgreSQL."""

import asyncio
import re

from tests.e2e.cli.commands import Commands
from tests.e2e.postgres.brokers import broker_on
from tests.e2e.processes.load import SLOTS, Load
from tests.support import postgres
from tests.support.waiting import wait_until


async def test_acknowledged_jobs_survive_sigkill_and_a_database_crash(url, tmp_path):
    def kill_engine():
        broker.kill("engine")
        broker.wait_gone_and_back(("engine",))

    def kill_broker():
        broker.kill_all()
        broker.start()

    def crash_database():
        postgres.server().crash()
        try:
            wait_until(broker.log.read_text, lambda log: "database_unreachable" in log)
            assert not broker.ready()
        finally:
            postgres.server().start()
        broker.wait_ready()

    def drop_connection():
        postgres.server().execute(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'broker'"
        )

    with broker_on(url, tmp_path) as broker:
        load = Load(broker.url)
        async with load.app, load.app.worker(queues=["load"], concurrency=SLOTS):
            producing = asyncio.create_task(load.produce(per_producer=1_000_000))
            await load.acknowledged(30)
            for fault in (kill_engine, kill_broker, crash_database, drop_connection):
                await asyncio.to_thread(fault)
                await load.acknowledged(30)
            load.stop_producing()
            await producing
            await load.drained()
    assert load.history.violations() == []
    assert re.search(r"driver\W+psycopg", broker.log.read_text())
    assert postgres.PASSWORD not in broker.log.read_text()


def test_storage_commands_count_rows_and_point_to_the_postgresql_tools(url, tmp_path):
    with broker_on(url, tmp_path) as broker:
        cli = Commands(broker.url, tmp_path)
        cli.run("add", "mail", "send")
        assert cli.run("admin", "storage", "-o", "json").json == {
            "jobCount": "1",
            "eventCount": "1",
        }
        for command, tool in (("backup", "pg_dump"), ("compact", "VACUUM")):
            result = cli.run("admin", command)
            assert result.code == 4
            assert tool in result.err


def test_second_broker_exits_with_an_explanation(store, url, tmp_path):
    broker = broker_on(url, tmp_path)
    broker.start(wait=False)
    try:
        assert broker.process.wait(60) != 0
    finally:
        broker.stop()
    assert "another broker is using this PostgreSQL schema" in broker.log.read_text()
    assert "ANVILMQ_LOCK_WAIT=60s. To run several replicas" in broker.log.read_text()
    assert postgres.PASSWORD not in broker.log.read_text()
