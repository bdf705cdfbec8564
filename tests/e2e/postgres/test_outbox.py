"""Outboxes on PostgreSQL, with several relays that are killed at random."""

import asyncio
import contextlib
import random
import subprocess
import sys
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from anvilmq import Anvil, testing
from anvilmq.contrib.sqlalchemy import Outbox, add_on_commit
from tests.e2e.docs.snippets import Command, Shell
from tests.support import postgres
from tests.support.broker_process import BrokerProcess

TRANSACTIONS, PRODUCERS, RELAYS = 10_000, 4, 3
RELAY = """
import sys, time, psycopg, sqlalchemy as sa
from anvilmq import Anvil
from anvilmq.contrib.sqlalchemy import Outbox

engine = sa.create_engine("postgresql+psycopg://", creator=lambda: psycopg.connect(sys.argv[2]))
with Outbox(sa.MetaData()).add_relay(Anvil(sys.argv[1]), engine, poll_interval="5ms").running():
    print(flush=True)
    time.sleep(600)
"""
metadata = sa.MetaData()
outbox = Outbox(metadata)


@pytest.fixture
def engine(url):
    engine = sa.create_engine("postgresql+psycopg://", creator=lambda: psycopg.connect(url))
    metadata.create_all(engine)
    yield engine
    engine.dispose()


@pytest.fixture
def broker(tmp_path):
    with BrokerProcess(tmp_path) as broker:
        yield broker


@contextlib.contextmanager
def relay_process(broker, url):
    with subprocess.Popen(
        [sys.executable, "-c", RELAY, broker.url, url], stdout=subprocess.PIPE
    ) as process:
        try:
            assert process.stdout.readline()
            yield
        finally:
            process.kill()


@pytest.mark.timeout(400)
def test_each_committed_row_becomes_one_job_in_group_order(engine, url, broker):
    def produce(producer):
        for number in range(producer, TRANSACTIONS, PRODUCERS):
            with engine.connect() as connection:
                connection.execute(outbox.insert(ship, number, group_id=f"{producer}-{number % 3}"))
                connection.rollback() if number // PRODUCERS % 2 else connection.commit()

    def waiting_rows():
        with engine.connect() as connection:
            return connection.scalar(sa.select(sa.func.count()).select_from(outbox.table))

    def kill_relays(seed):
        rng, kills = random.Random(seed), 0
        while (
            kills < 3
            or not all(producer.done() for producer in producers)
            or waiting_rows() == TRANSACTIONS // 2
        ):
            with relay_process(broker, url):
                # Each relay lives longer, so that one gets past its startup on a slow machine too.
                time.sleep(rng.uniform(0, 1 + kills))
            kills += 1

    with Anvil(broker.url) as app, ThreadPoolExecutor(PRODUCERS + RELAYS) as pool:
        ship = app.ref("orders", "ship", int)
        producers = [pool.submit(produce, producer) for producer in range(PRODUCERS)]
        for task in [*producers, *(pool.submit(kill_relays, seed) for seed in range(RELAYS))]:
            task.result()
        assert outbox.add_relay(app, engine).flush() < TRANSACTIONS // 2
        jobs = ship.jobs_sync(limit=None, oldest_first=True)
    assert sorted(job.payload for job in jobs) == [
        n for n in range(TRANSACTIONS) if not n // PRODUCERS % 2
    ]
    groups = defaultdict(list)
    for job in jobs:
        groups[job.group_id].append(job.payload)
    assert [group for group, numbers in groups.items() if numbers != sorted(numbers)] == []


def test_first_poll_finds_a_healthy_row_behind_100_000_bad_ones(engine, caplog):
    app = Anvil()
    ship, export = app.ref("orders", "ship", int), app.ref("full", "export", int)
    with testing.env_sync(app), engine.connect() as connection:
        app.queue("full").update_sync(max_jobs=1)
        export.add_sync(0)
        connection.execute(outbox.insert(export, 1))
        connection.exec_driver_sql(
            "insert into anvilmq_outbox (queue, name, lane, job, error, retry_at_ms)"
            " select case when mod(n, 2) = 0 then queue else 'orders' end, name, n, substr(job, 1, 1000 - 999 * mod(n, 2)), '', 0"
            " from anvilmq_outbox, generate_series(1, 100000) as n"
        )
        connection.execute(outbox.insert(ship, 17))
        connection.commit()
        assert outbox.add_relay(app, engine)._relay_new() == 1
        assert [job.payload for job in ship.jobs_sync()] == [17]
    assert caplog.text.count("outbox_row_rejected") == 2


async def test_async_session_uses_the_outbox_and_add_on_commit(engine, url):
    app = Anvil()
    ship = app.ref("orders", "ship", int)
    connect = lambda: psycopg.AsyncConnection.connect(url)  # noqa: E731
    async_engine = create_async_engine("postgresql+psycopg://", async_creator=connect)
    async with testing.env(app), AsyncSession(async_engine) as session:
        add_on_commit(session, ship, 1)
        await session.execute(outbox.insert(ship, 2))
        await session.commit()
        await asyncio.to_thread(outbox.add_relay(app, engine).flush)
        assert [job.payload for job in await ship.jobs(oldest_first=True)] == [1, 2]
    await async_engine.dispose()


def test_django_worker_relays_committed_rows_across_a_database_restart(url, broker, tmp_path):
    settings = {
        "ANVILMQ_URL": broker.url,
        "DATABASE_URL": url,
        "DJANGO_SETTINGS_MODULE": "shop.settings",
        "PYTHONPATH": str(Path(__file__).parent / "django_project"),
    }
    place_orders = Command(
        "django-admin shell -c 'from shop.jobs import place_orders; place_orders()'", "…"
    )
    with Shell(tmp_path, settings) as shell, Anvil(broker.url) as app:
        shell.type(Command("django-admin makemigrations anvilmq --check --dry-run", "No changes…"))
        shell.type(Command("django-admin migrate --run-syncdb", "…"))
        shell.leave_running("anvilmq worker run shop.worker:app")
        with app.events(
            queues=["orders"], kinds=["completed", "failed"], cursor="oldest"
        ) as events:
            shell.type(place_orders)
            assert next(events).kind == "completed"
            postgres.server().crash()
            postgres.server().start()
            shell.type(place_orders)
            assert next(events).kind == "completed"
        assert len(app.queue("orders").jobs_sync()) == 2
    log = (tmp_path / "running-0.log").read_text()
    assert (log.count("outbox_failed"), log.count("outbox_recovered")) == (1, 1)
