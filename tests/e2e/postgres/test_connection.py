"""Connection settings, and the errors for servers that the broker cannot use."""

import json
import ssl
import traceback
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing

import pytest

from anvilmq_broker.app import settings
from anvilmq_broker.domain.errors import StartupError, StorageIO
from anvilmq_broker.store.db.postgres.database import PostgresDatabase
from anvilmq_broker.store.store import SqlStore
from anvilmq_common.settings import SettingsInvalid
from tests.support import certificates, pgbouncer, postgres
from tests.support.broker_process import BrokerProcess
from tests.support.postgres import PASSWORD
from tests.support.rng import SeededRandom


def start(url, **options):
    """Return "started", or the reason and message of the startup error."""
    with closing(PostgresDatabase(url, lock_wait_s=30, **options)) as database:
        try:
            SqlStore(database, rng=SeededRandom()).start()
        except StartupError as error:
            failure = error
        else:
            return "started"
    assert PASSWORD not in "".join(traceback.format_exception(failure))
    return f"{failure.reason}: {failure.message}"


@pytest.fixture(scope="module")
def own_server():
    return postgres.Server()


@pytest.mark.parametrize(
    ("template", "reason"),
    [
        ("postgresql://broker:wrong{password}@{address}/postgres", "database_auth_failed"),
        ("postgresql://unknown:{password}@{address}/postgres", "database_auth_failed"),
        ("postgresql://broker;{password}@{address}/postgres", "database_auth_failed"),
        ("postgresql://{password}:broker@{address}/postgres", "database_auth_failed"),
        ("postgresql://broker:{password}@{address}/x{password}", "database_unreachable"),
        (
            "postgresql://broker@{address}/postgres?sslmode=require;password:{password}",
            "database_unreachable",
        ),
        (
            "postgresql://broker@{address}/postgres?connect_timeout={password}",
            "database_unreachable",
        ),
        ("postgresql://127.0.0.1:{password}", "database_url_invalid"),
        ("postgresql://broker:{password}@[{address}/postgres", "database_url_invalid"),
        ("postgresql://broker:{password}%ff@{address}/postgres", "database_url_invalid"),
        ("postgresql://broker@{address}/postgres?password=a&{password}", "database_url_invalid"),
        ("'postgresql://broker:{password}@{address}/postgres'", "database_url_invalid"),
        ("jdbc:postgresql://{address}/postgres?password={password}", "database_url_invalid"),
        ("{password}", "database_url_invalid"),
    ],
)
def test_mistyped_url_never_reveals_the_password(template, reason):
    assert start(
        template.format(password=PASSWORD, address=f"127.0.0.1:{postgres.server().port}")
    ).startswith(reason)


def test_unknown_parameter_is_named_as_a_possible_cause(url):
    assert "parameters that libpq does not know" in start(f"{url}&pgbouncer=true")


def test_url_in_the_wrong_setting_never_reveals_the_password(url, capsys):
    with pytest.raises(SettingsInvalid, match=r"ANVILMQ_STORE is .*broker:\*\*\*@"):
        settings.read([], {"ANVILMQ_STORE": url})
    with pytest.raises(SystemExit):
        settings.read(["--postgres-uri", url], {})
    assert "broker:***@" in capsys.readouterr().err


def test_broker_with_a_wrong_password_exits_without_logging_it(url, tmp_path):
    variables = {
        "ANVILMQ_STORE": "postgres",
        "ANVILMQ_POSTGRES_URL": url.replace("@", "x@"),
        "ANVILMQ_LOG_LEVEL": "debug",
    }
    broker = BrokerProcess(tmp_path, settings=variables)
    broker.start(wait=False)
    try:
        assert broker.process.wait(60) == 78
    finally:
        broker.stop()
    log = broker.log.read_text()
    assert json.loads(log.splitlines()[-1])["reason"] == "DatabaseAuthFailed"
    assert PASSWORD not in log


def test_url_can_end_with_the_newline_of_a_secret_file(url):
    assert start(f"{url}&sslmode=disable\n") == "started"


def test_schema_is_created_if_the_role_may_do_so(own_server):
    with own_server.schema() as url:
        assert "permission denied" in start(url, schema="user")
        own_server.execute("GRANT CREATE ON DATABASE postgres TO broker")
        assert start(url, schema="user") == "started"
        own_server.execute('SELECT FROM "user".jobs')


def test_ca_file_requires_tls_and_verifies_the_server(own_server, tmp_path, monkeypatch):
    pair = certificates.self_signed("database", "localhost")
    trusted, other = tmp_path / "trusted.pem", tmp_path / "other.pem"
    trusted.write_bytes(pair.certificate)
    other.write_bytes(certificates.self_signed("other", "localhost").certificate)
    own_server.write_file("server.key", pair.key)
    own_server.write_file("server.crt", pair.certificate)
    with own_server.schema() as url:
        by_name = f"{url}&host=localhost&hostaddr=127.0.0.1"
        assert "SSL was required" in start(by_name, ca_file=str(trusted))
        own_server.restart(ssl="on")
        assert start(by_name, ca_file=str(trusted)) == "started"
        assert "ANVILMQ_POSTGRES_CA_FILE" in start(by_name, ca_file=str(other))
        assert "does not match host name" in start(url, ca_file=str(trusted))

        defaults = ssl.get_default_verify_paths()
        monkeypatch.setattr(
            ssl, "get_default_verify_paths", lambda: defaults._replace(cafile=str(trusted))
        )
        assert start(f"{by_name}&sslrootcert=system") == "started"
        assert "does not match host name" in start(f"{url}&sslrootcert=system")
        monkeypatch.setenv("PGSSLROOTCERT", "system")
        assert start(by_name) == "started"


@pytest.mark.parametrize("setting", ["fsync", "synchronous_commit"])
def test_unsafe_durability_requires_the_relaxed_setting(own_server, setting):
    own_server.restart(**{setting: "off"})
    with own_server.schema() as url:
        assert start(url).startswith(f"database_not_durable: PostgreSQL has {setting}=off")
        assert start(url, durability="relaxed") == "started"
    own_server.restart()


def test_skipping_the_fsync_check_keeps_commits_synchronous(own_server):
    own_server.restart(fsync="off")
    with own_server.schema() as url:
        assert "ANVILMQ_POSTGRES_CHECK_FSYNC=0" in start(url)
        with closing(PostgresDatabase(url, check_fsync=False)) as database:
            database.open()
            assert database.execute("SHOW synchronous_commit") == [("on",)]
        assert "synchronous_commit=off" in start(
            f"{url}%20-csynchronous_commit%3Doff", check_fsync=False
        )
    own_server.restart()


def test_server_that_becomes_read_only_is_reported_with_disk_space_as_a_cause(url):
    with closing(PostgresDatabase(url)) as database:
        database.connect()
        database.execute("SET default_transaction_read_only = on")
        with pytest.raises(StartupError, match="disk space") as caught:
            SqlStore(database, rng=SeededRandom()).start()
    assert caught.value.reason == "database_read_only"


@pytest.mark.parametrize("statement", ["commit", "autocommit"])
def test_commit_fails_if_its_wait_for_a_synchronous_standby_is_cancelled(own_server, statement):
    own_server.restart(
        synchronous_standby_names="absent", synchronous_commit="local", client_min_messages="error"
    )
    with (
        own_server.schema() as url,
        closing(PostgresDatabase(url)) as database,
        ThreadPoolExecutor() as threads,
    ):
        database.open()
        database.execute("SET synchronous_commit = on")
        write = "UPDATE engine SET now_ms = 1"
        if statement == "commit":
            database.begin()
            database.execute(write)
        outcome = threads.submit(
            database.commit if statement == "commit" else lambda: database.execute(write)
        )
        while wait([outcome], timeout=0.05).not_done:
            own_server.execute(
                "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
            )
    own_server.restart()
    with pytest.raises(StorageIO, match="synchronous standby"):
        outcome.result()


def test_standby_is_rejected_unless_the_url_also_lists_a_primary(url):
    standby, port = postgres.Server(), postgres.server().port
    standby.write_file("standby.signal")
    standby.restart()
    for query in ("", "&target_session_attrs=any"):
        assert start(url.replace(f":{port}", f":{standby.port}") + query).startswith(
            "database_read_only"
        )
    assert start(url.replace("@", f"@127.0.0.1:{standby.port},")) == "started"


@pytest.mark.timeout(600)
def test_postgresql_15_is_rejected(monkeypatch):
    monkeypatch.setattr(postgres, "find_binaries", lambda: postgres.install(15))
    # The usual startup options include one that this version does not have.
    monkeypatch.setattr(postgres.Server, "start", postgres.Server.restart)
    with postgres.Server().schema() as url:
        assert start(url).startswith("database_unsupported: found PostgreSQL 15")


@pytest.mark.timeout(600)
def test_pgbouncer_is_accepted_only_in_session_mode(url, tmp_path):
    schema = url.rpartition("%3D")[2]
    with pgbouncer.serve(tmp_path, "transaction") as pooled:
        assert start(pooled, schema=schema).startswith("database_pooled")
        assert start(f"{pooled}?{url.partition('?')[2]}").startswith("database_pooled")
    with pgbouncer.serve(tmp_path, "session") as pooled:
        assert start(pooled, schema=schema) == "started"
