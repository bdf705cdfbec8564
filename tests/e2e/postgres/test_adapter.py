"""Ownership, startup errors and value handling in the PostgreSQL adapter."""

import traceback
from contextlib import closing

import psycopg
import pytest

from anvilmq_broker.domain.errors import Constraint, Fenced, Rejection, StartupError, StoreError
from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import protocol
from anvilmq_broker.store.db.postgres.database import PostgresDatabase
from anvilmq_broker.store.store import SqlStore
from tests.support import postgres
from tests.support.bundles import new_job
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.support.store_driver import StoreDriver


def startup_error(url):
    with pytest.raises(StartupError) as caught:
        SqlStore(PostgresDatabase(url), rng=SeededRandom()).start()
    assert postgres.PASSWORD not in "".join(traceback.format_exception(caught.value))
    return caught.value


def test_second_broker_is_rejected_and_the_first_keeps_working(store, url):
    error = startup_error(url)
    assert error.reason == "database_in_use"
    assert "replicas" not in str(error), "a migration also reports this error"
    assert store.exists(store.add_one())


def test_brokers_on_different_schemas_are_independent(store):
    job = store.add_one()
    with postgres.server().schema() as url, closing(PostgresDatabase(url)) as database:
        assert not StoreDriver(lambda: SqlStore(database, rng=SeededRandom()), FakeClock()).exists(
            job
        )


def test_broker_that_lost_its_lock_is_fenced(store, url):
    store.store.database.execute("SELECT pg_advisory_unlock_all()")
    with closing(PostgresDatabase(url)) as database:
        SqlStore(database, rng=SeededRandom()).start()
        with pytest.raises(Fenced):
            store.add_one()


@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        ("@127", "wrong@127", "database_auth_failed"),
        ("@127", "%zz@127", "database_url_invalid"),
        ("broker:", "broker:a@", "database_url_invalid"),
        ("broker:", "localhost:a/", "database_url_invalid"),
        ("postgresql:", "postgresql+psycopg:", "database_url_invalid"),
        ("/postgres?", "/missing?", "database_unreachable"),
        ("%3Dtest", "%3Dmissing", "database_unusable"),
        ("options=", "options=-csynchronous_commit%3Doff%20", "database_not_durable"),
        ("options=", "options=-cdefault_transaction_read_only%3Don%20", "database_read_only"),
    ],
)
def test_unusable_url_is_rejected_without_revealing_the_password(url, old, new, reason):
    assert startup_error(url.replace(old, new)).reason == reason


def test_database_that_is_not_utf8_is_rejected(url):
    postgres.server().execute("CREATE DATABASE latin ENCODING 'LATIN1' TEMPLATE template0")
    assert startup_error(url.replace("/postgres?", "/latin?")).reason == "database_unsupported"


def test_schema_with_conflicting_tables_is_left_unchanged(url):
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute("CREATE TABLE jobs (title text)")
        assert startup_error(url).reason == "database_unusable"
        tables = connection.execute(
            "SELECT tablename FROM pg_tables WHERE schemaname = current_schema()"
        )
        assert tables.fetchall() == [("jobs",)]


def test_newer_schema_is_rejected(store, url):
    store.store.database.set_schema_version(999)
    store.store.stop()
    assert startup_error(url).reason == "schema_too_new"


def test_lost_connection_fails_the_commit(store):
    ((pid,),) = store.store.database.execute("SELECT pg_backend_pid()")
    batch = store.store.begin(store.now_ms)
    batch.apply([AddJobs([new_job()])], protocol.no_slot)
    postgres.server().execute(f"SELECT pg_terminate_backend({pid}, 30000)")
    with pytest.raises(StoreError):
        batch.commit()
    assert store.reopen().counts == {}


@pytest.mark.parametrize("fields", [{"name": "a\0b"}, {"name": "\ud800"}, {"priority": 1 << 30}])
def test_unstorable_command_is_rejected_without_affecting_its_batch(store, fields):
    batch = [AddJobs([job]) for job in (new_job(), new_job(**fields), new_job())]
    assert [isinstance(applied.outcome, Rejection) for applied in store.batch(*batch)] == [
        False,
        True,
        False,
    ]
    assert store.store.counts() == {("mail", State.WAITING): 2}


def test_special_characters_and_binary_payloads_round_trip(store):
    for text in ("NULL", "{a,b}", "\"'\\ $1 %s;--", " 中 🔨"):
        jobs = store.add(
            new_job(name=text, key=text, data=bytes(range(256))), new_job(name=text, data=b"")
        )
        assert [delivery.data for delivery in store.claim(2, worker_id=text)] == [
            bytes(range(256)),
            b"",
        ]
        assert {(record.name, record.worker_id) for record in map(store.job, jobs)} == {
            (text, text)
        }


def test_wrong_row_count_of_a_deferred_statement_prevents_the_commit(store):
    database = store.store.database
    database.begin()
    database.run_pairs("set_counts", {17: 1}, expect=2)
    with pytest.raises(AssertionError, match="changed 1 rows"):
        database.commit()
    database.rollback()
    assert database.run("all_counts") == []


def test_error_in_a_deferred_statement_prevents_the_commit(store):
    database = store.store.database
    database.begin()
    for count in (1, -1, 2):
        database.run_pairs("set_counts", {17: count})
    with pytest.raises(Constraint, match="counts_not_negative"):
        database.commit()
    database.rollback()
    assert database.run("all_counts") == []


def test_repeated_read_sees_writes_rollbacks_and_later_transactions(store, url):
    database = store.store.database
    database.begin()
    assert database.run("all_counts") == []
    database.savepoint("test")
    database.run_pairs("set_counts", {17: 1})
    assert database.run("all_counts") == [(17, 1)]
    database.rollback_to("test")
    assert database.run("all_counts") == []
    database.commit()
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute("INSERT INTO counts VALUES (17, 2)")
    database.begin()
    assert database.run("all_counts") == [(17, 2)]
    database.rollback()


def test_pipeline_can_exceed_the_socket_buffers(store):
    payloads = [bytes([n]) * (1 << 20) for n in range(24)]
    store.add(*(new_job(data=payload, content_type=f"type/{payload[0]}") for payload in payloads))
    assert [store.start().data for _ in payloads] == payloads


def test_adapter_does_not_reconnect_after_its_session_ends(store):
    with pytest.raises(StoreError):
        store.store.database.execute("SELECT pg_terminate_backend(pg_backend_pid())")
    with pytest.raises(StoreError, match="lost the connection"):
        store.add_one()
