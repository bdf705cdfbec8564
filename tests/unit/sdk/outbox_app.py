"""An application with an outbox, on SQLite unless ANVILMQ_TEST_OUTBOX is `mysql`."""

import contextlib
import os

import pytest
import sqlalchemy as sa

from anvilmq import Anvil, testing
from anvilmq.contrib.sqlalchemy import Outbox
from tests.support import mysql

app = Anvil()
ship = app.ref("orders", "ship", int)
mail = app.ref("mail", "send", int)
anvil = testing.fixture(app)
metadata = sa.MetaData()
outbox = Outbox(metadata)


@pytest.fixture(scope="module")
def mysql_url():
    with (
        mysql.serve()
        if os.environ.get("ANVILMQ_TEST_OUTBOX") == "mysql"
        else contextlib.nullcontext() as url
    ):
        yield url


@pytest.fixture
def engine(mysql_url, tmp_path):
    engine = sa.create_engine(mysql_url or f"sqlite:///{tmp_path}/shop.db")
    metadata.create_all(engine)
    yield engine
    metadata.drop_all(engine)
    engine.dispose()


@pytest.fixture
def relay(engine, anvil):
    yield outbox.add_relay(app, engine)
    app.relays.clear()


def commit(engine, *statements):
    with engine.begin() as connection:
        for statement in statements:
            connection.execute(statement)


def payloads(job):
    return [info.payload for info in job.jobs_sync(oldest_first=True, limit=None)]
