"""Offline migration between libSQL and PostgreSQL."""

import json
import os
import signal
import subprocess
import sys
import threading
import time
from contextlib import closing, contextmanager
from pathlib import Path
from unittest import mock

import psycopg
import pytest
from msgspec.structs import replace

from anvilmq_broker.domain.errors import Rejection, StartupError
from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.attempts import LogLine, Report
from anvilmq_broker.domain.messages.deduplication import Deduplication
from anvilmq_broker.domain.messages.graphs import RunLimit
from anvilmq_broker.domain.messages.jobs import DeleteJob
from anvilmq_broker.domain.messages.maintenance import StoreRestartGraces
from anvilmq_broker.domain.messages.run_records import RunRecord, UpdateRunRecords
from anvilmq_broker.domain.messages.schedulers import (
    DeleteScheduler,
    FireDue,
    FlowTarget,
    TriggerScheduler,
    UpsertScheduler,
)
from anvilmq_broker.domain.messages.templates import (
    GetTemplate,
    RunTemplate,
    TemplateSpec,
    UpsertTemplate,
)
from anvilmq_broker.store.db import migrations
from anvilmq_broker.store.db.libsql.database import FileDatabase
from anvilmq_broker.store.db.postgres.database import PostgresDatabase
from anvilmq_broker.store.deferred_work import RecomputeGroups
from anvilmq_broker.store.rows import transfer_marker
from anvilmq_broker.store.store import SqlStore
from anvilmq_broker.transfer.migrate import Options, migrate
from tests.compatibility import released_data as released
from tests.compatibility.broker import RECORDED_AT_MS, running
from tests.support import durable, graphs, postgres
from tests.support.bundles import complete, configure, fail, lease, new_job, policy
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.support.store_driver import StoreDriver
from tests.support.trees import flat, node
from tests.unit.conformance.scheduling import spec

OTHER = {"postgres": "libsql", "libsql": "postgres"}
TEMPLATE = TemplateSpec(flat(node("root", node("leaf"))))
KILL_IN_PHASE = """
import os, sys
from anvilmq_broker.transfer.migrate import Options, migrate

to, data_dir, url, phase = sys.argv[1:]

def kill_halfway(progress):
    if progress.phase == phase and progress.done >= progress.total / 2:
        os.kill(os.getpid(), 9)

migrate(Options(to=to, data_dir=data_dir, postgres_url=url, lock_wait=30_000), kill_halfway)
"""
stored = released.stored


class Stores:
    """A data directory and a PostgreSQL schema."""

    def __init__(self, data_dir, url):
        self.data_dir, self.url = data_dir, url
        self.clock, self.rng = FakeClock(), SeededRandom()

    @contextmanager
    def open(self, kind):
        database = (
            FileDatabase(self.data_dir)
            if kind == "libsql"
            else PostgresDatabase(self.url, lock_wait_s=30)
        )
        with closing(database):
            yield StoreDriver(lambda: SqlStore(database, rng=self.rng), self.clock)

    def contents(self, kind):
        """Return all data, or the reason why a broker cannot start."""
        try:
            with self.open(kind) as driver:
                assert driver.store.violations() == []
                return driver.store.export()
        except StartupError as error:
            return error.reason

    def fill(self, kind):
        with self.open(kind) as driver:
            use_every_feature(driver, "first")
        return self.contents(kind)

    def migrate(self, to, *on_progress, **changes):
        options = Options(
            to=to, data_dir=str(self.data_dir), postgres_url=self.url, lock_wait=30_000
        )
        return migrate(replace(options, **changes), *on_progress)

    def failure(self, *args, **changes):
        with pytest.raises(StartupError) as caught:
            self.migrate(*args, **changes)
        return caught.value.reason

    def run(self, program, *args):
        environment = os.environ | {
            "ANVILMQ_POSTGRES_URL": self.url,
            "ANVILMQ_DATA_DIR": str(self.data_dir),
        }
        command = [Path(sys.executable).with_name(program), *args]
        result = subprocess.run(command, env=environment, capture_output=True, text=True)
        assert postgres.PASSWORD not in result.stdout + result.stderr
        return result


@pytest.fixture
def stores(tmp_path, url):
    return Stores(tmp_path / "data", url)


def keep_scheduled_run(driver, name):
    """Complete a run and a backfill of a scheduled flow."""
    driver.send(UpsertTemplate(name, TemplateSpec(flat(node("root", queue=name)))))
    driver.send(UpsertScheduler(name, spec(cron="@manual", job=None, flow=FlowTarget(name))))
    for tick_at_ms in (0, driver.now_ms - 1_000):
        driver.send(TriggerScheduler(name, tick_at_ms=tick_at_ms))
        driver.settle(complete(driver.start(name)))


def leave_waiting_letter(driver, name):
    """Fail a job while the disk has no space for its dead letter."""
    driver.send(configure(name, dead_letter_queue="dead"))
    driver.add(new_job(name))
    delivery = driver.start(name)
    with mock.patch.object(type(driver.store.database), "has_capacity", return_value=False):
        driver.settle(fail(delivery, non_retryable=True))


def leave_old_failure(driver, name):
    driver.add(new_job(name))
    driver.settle(fail(driver.start(name), non_retryable=True))
    driver.clock.advance(8 * 86_400_000)
    driver.prune_all()


def leave_log_of_deleted_job(driver, name):
    job = driver.add_one(queue=name)
    delivery = driver.start(name)
    driver.send(Report(lease(delivery), "50", [LogLine(1, "info", "deleted later")]))
    driver.settle(complete(delivery))
    driver.send(DeleteJob(job))


def use_every_feature(store, name):
    leave_old_failure(store, f"{name}-old")
    keep_scheduled_run(store, f"kept-{name}")
    store.send(configure(name, group_concurrency=2))
    jobs = [
        new_job(name, "中\t\\N", key=f"k{n}", data=bytes(range(256)) * 1000 * n) for n in range(4)
    ]
    jobs[3] = replace(jobs[3], deduplication=Deduplication("d"))
    store.send(AddJobs(jobs, producer_id=name, seq=1))
    completed, failed, active = store.claim(3, name)
    store.settle(complete(completed, b"\0result"), fail(failed))
    store.send(Report(lease(active), "50", [LogLine(1, "info", "halfway\n")]))
    assert durable.save(store, active, "step") is None
    store.send(UpdateRunRecords([RunRecord("shop", "refund-may", "u1", "refund", "hash")]))
    store.send(StoreRestartGraces({active.token: 300_000}))
    store.add(new_job(f"{name}-removed", custom_id="custom", policy=policy(keep_completed=0)))
    store.settle(complete(store.start(f"{name}-removed"), b"kept"))
    store.prune_all()
    graphs.add_graph(store, graphs.step("a"), graphs.step("b", "a"))
    store.add(new_job(name, group_id="g"), new_job(name, group_id="g"), new_job(name, lifo=True))
    store.send(UpsertTemplate(name, TEMPLATE))
    store.send(RunTemplate(name, run_key="run"))
    assert not isinstance(store.query(GetTemplate(name)), Rejection)
    for step in ("old", "new"):
        store.send(
            UpsertTemplate(
                "pinned", TemplateSpec(graphs.template_nodes(graphs.step(step)), pins_runs=True)
            )
        )
        store.send(RunTemplate("pinned"))
    limited = TemplateSpec(
        graphs.template_nodes(graphs.step("only")), concurrency=RunLimit("limited")
    )
    store.send(UpsertTemplate("limited", limited))
    store.batch(RunTemplate("limited"), RunTemplate("limited"))
    uids = [store.send(UpsertScheduler(one, spec())).scheduler.uid for one in (name, "deleted")]
    store.clock.advance(1_000)
    store.send(FireDue(uids, 0))
    store.send(TriggerScheduler(name, "manual"))
    store.send(UpsertScheduler(name, spec(every_ms=2_000)))
    store.send(DeleteScheduler("deleted"))
    leave_log_of_deleted_job(store, f"{name}-deleted")
    leave_waiting_letter(store, f"{name}-failing")
    store.store.cache.deferred.add(store.store.database, RecomputeGroups(name))
    return active


def test_sample_data_covers_every_table(stores):
    with stores.open("libsql") as driver:
        use_every_feature(driver, "first")
        execute = driver.store.database.execute
        tables = execute("SELECT name FROM sqlite_schema WHERE type = 'table' AND name <> 'meta'")
        assert [name for (name,) in tables if not execute(f"SELECT 1 FROM {name}")] == []
        # A migration carries over only this AUTOINCREMENT counter.
        assert execute("SELECT name FROM sqlite_sequence") == [("schedulers",)]


def test_moving_back_and_forth_gives_the_same_data_as_never_moving(stores, tmp_path):
    control = Stores(tmp_path / "control", "")
    for step, source in enumerate(["libsql", "postgres"] * 2):
        target = OTHER[source]
        with stores.open(source) as driver, control.open("libsql") as unmoved:
            active = use_every_feature(driver, f"step{step}")
            use_every_feature(unmoved, f"step{step}")
        assert not stores.migrate(target).already_migrated
        with stores.open(target) as driver, control.open("libsql") as unmoved:
            assert driver.settle_one(complete(active)) == unmoved.settle_one(complete(active))
        assert stores.migrate(target).already_migrated
        assert stores.contents(target) == control.contents("libsql")
        assert stores.contents(source) == "store_migrated"


@pytest.mark.parametrize("stored", ["schema-1", "schema-7"], indirect=True)
def test_released_data_returns_the_recorded_responses_and_finishes_after_moving_back(
    stores, stored, tmp_path
):
    stores.migrate("postgres")
    with running(
        tmp_path, RECORDED_AT_MS, ANVILMQ_STORE="postgres", ANVILMQ_POSTGRES_URL=stores.url
    ) as client:
        released.check_responses(client, stored)
    stores.migrate("libsql")
    released.finish_and_check_work(stored)


@pytest.mark.parametrize("stored", ["schema-15"], indirect=True)
def test_old_rows_are_converted_before_they_move(stores, stored, tmp_path):
    stores.migrate("postgres")
    with running(
        tmp_path, RECORDED_AT_MS, ANVILMQ_STORE="postgres", ANVILMQ_POSTGRES_URL=stores.url
    ) as client:
        released.check_redrive(client)


@pytest.mark.parametrize("phase", ["copy", "verify", "check", "retire", "activate"])
def test_at_most_one_store_serves_after_sigkill_and_a_rerun_finishes(stores, phase):
    stores.fill("libsql")
    for target, source in OTHER.items():
        expected = stores.contents(source)
        killed = subprocess.run(
            [sys.executable, "-c", KILL_IN_PHASE, target, stores.data_dir, stores.url, phase]
        )
        assert killed.returncode == -signal.SIGKILL
        assert stores.contents(target) == stores.failure(source) == "migration_incomplete"
        if phase == "activate":
            assert stores.contents(source) == "store_migrated"
        else:
            assert stores.contents(source) == expected
            with stores.open(source) as driver:
                driver.add_one(name="added after the interruption")
            expected = stores.contents(source)
        stores.migrate(target)
        assert (stores.contents(source), stores.contents(target)) == ("store_migrated", expected)


def test_table_from_a_future_schema_is_copied(stores, monkeypatch, tmp_path):
    def with_new_table(dialect, load=migrations.load):
        steps, integer = load(dialect), "INTEGER" if dialect == "sqlite" else "bigint"
        sql = f'CREATE TABLE added (job_id {integer} REFERENCES jobs (id), "order" {integer})'
        return [*steps, migrations.Migration(len(steps) + 1, "added", (sql,))]

    monkeypatch.setattr(migrations, "load", with_new_table)
    with stores.open("libsql") as driver:
        row = (driver.add_one().number, 2**63 - 1)
        driver.store.database.execute(f"INSERT INTO added VALUES {row}")
    stores.migrate("postgres")
    stores.data_dir = tmp_path / "new"
    stores.migrate("libsql")
    with stores.open("libsql") as driver:
        assert driver.store.database.execute("SELECT * FROM added") == [row]


@pytest.mark.parametrize("damage", ["UPDATE results SET data = 'changed'", "DELETE FROM job_logs"])
def test_damaged_copy_is_never_activated(stores, damage):
    def interfere(progress):
        if (progress.phase, progress.done) == ("verify", 0):
            with psycopg.connect(stores.url) as connection:
                connection.execute(damage)

    expected = stores.fill("libsql")
    assert stores.failure("postgres", interfere) == "verification_failed"
    assert (stores.contents("libsql"), stores.contents("postgres")) == (
        expected,
        "migration_incomplete",
    )


@pytest.mark.parametrize("target", OTHER)
def test_lost_connection_can_be_retried(stores, target):
    def disconnect(progress):
        if progress.phase == "copy" and progress.done > progress.total / 2:
            postgres.server().execute(
                "SELECT pg_terminate_backend(pid, 30000) FROM pg_stat_activity WHERE usename = 'broker'"
            )

    expected = stores.fill(OTHER[target])
    assert stores.failure(target, disconnect) == "migration_interrupted"
    stores.migrate(target)
    assert stores.contents(target) == expected


def test_data_of_another_broker_is_never_replaced(stores):
    expected = {kind: stores.fill(kind) for kind in OTHER}
    assert stores.failure("postgres") == stores.failure("libsql") == "target_not_empty"
    assert {kind: stores.contents(kind) for kind in OTHER} == expected
    with postgres.server().schema() as elsewhere:
        stores.migrate("postgres", postgres_url=elsewhere)
    assert stores.failure("libsql") == "target_not_empty"
    assert stores.failure("postgres") == "store_migrated"


@pytest.mark.parametrize(
    ("source", "in_use"), [("libsql", "data_folder_in_use"), ("postgres", "database_in_use")]
)
def test_source_must_exist_and_be_stopped(stores, source, in_use):
    assert stores.failure(OTHER[source]) == "source_missing"
    assert not stores.data_dir.exists()
    with stores.open(source):
        assert stores.failure(OTHER[source], lock_wait=0) == in_use


@pytest.mark.parametrize(
    ("state", "reason"), [("retired", "store_migrated"), ("incomplete", "migration_incomplete")]
)
def test_rejected_source_creates_no_data_directory(stores, state, reason):
    with stores.open("postgres") as driver:
        transfer_marker.save(
            driver.store.database, transfer_marker.Marker(state, "dataset", "copy")
        )
    assert stores.failure("libsql") == reason
    assert not stores.data_dir.exists()


@pytest.mark.parametrize(("source", "target"), OTHER.items())
def test_retired_store_names_its_successor_and_the_command_that_moves_the_data_back(
    stores, source, target
):
    stores.fill(source)
    stores.migrate(target)
    with (
        pytest.raises(StartupError, match=f"ANVILMQ_STORE={target}.*migrate --to {source}"),
        stores.open(source),
    ):
        pass


def test_check_warns_that_only_the_same_broker_can_replace_an_old_copy(stores):
    stores.fill("postgres")
    stores.migrate("libsql")
    result = stores.run("anvilmq", "admin", "migrate", "--to", "postgres", "--check")
    assert result.returncode == 0
    assert "only from the same broker" in result.stdout


def test_broker_command_reports_progress_and_its_outcome(stores):
    def run(*args):
        result = stores.run("anvilmq-broker", "migrate", "--to", "postgres", *args)
        *progress, outcome = map(json.loads, result.stderr.splitlines())
        return (
            result.returncode,
            outcome["reason"],
            " ".join(dict.fromkeys(line["phase"] for line in progress)),
        )

    assert stores.run("anvilmq-broker", "migrate", "--to", stores.url).returncode == 2
    assert run() == (78, "SourceMissing", "prepare")
    with stores.open("libsql") as driver:
        driver.add_one()
        assert run("--check") == (0, "TargetReady", "")
        assert run() == (1, "DataFolderInUse", "prepare")
    assert run() == (0, "Migrated", "prepare copy verify check retire activate")
    assert run() == (0, "AlreadyMigrated", "prepare")
    assert run("--check") == (78, "TargetNotEmpty", "")


def test_admin_command_prints_a_summary(stores):
    jobs = len(stores.fill("postgres")["jobs"])
    assert stores.run("anvilmq", "admin", "migrate", "--to", "postgres").returncode == 3
    result = stores.run("anvilmq", "admin", "migrate", "--to", "libsql", "-o", "json")
    assert json.loads(result.stdout) == {
        "store": "libsql",
        "jobCount": jobs,
        "alreadyMigrated": False,
    }
    phases = [
        line.removesuffix("...") for line in result.stderr.splitlines() if line.endswith("...")
    ]
    assert phases == ["prepare", "copy", "verify", "check", "retire", "activate"]


def test_admin_command_checks_the_target_while_the_source_is_in_use(stores):
    def check(to):
        return stores.run("anvilmq", "admin", "migrate", "--to", to, "--check", "-o", "json")

    assert check("libsql").returncode == 2
    with stores.open("libsql"):
        assert json.loads(check("postgres").stdout) == {
            "store": "postgres",
            "ready": True,
            "holdsOldCopy": False,
        }
    with stores.open("postgres") as driver:
        driver.add_one()
    result = check("postgres")
    assert result.returncode == 4
    assert "already contains other data" in result.stderr


@pytest.mark.parametrize("to", ["postgres", "libsql"])
def test_migration_ignores_the_timeouts_of_the_role(stores, to):
    def pause(progress):
        if progress.phase == "copy" and progress.done and not pauses:
            pauses.append(time.sleep(0.5))

    expected, pauses = stores.fill(OTHER[to]), []
    limits = ["statement_timeout", *(["transaction_timeout"] if postgres.VERSION >= 17 else [])]
    stores.migrate(
        to, pause, postgres_url=stores.url + "".join(f"%20-c{name}%3D400" for name in limits)
    )
    assert pauses
    assert stores.contents(to) == expected


def migrate_large_payloads(stores, interfere):
    """Migrate to PostgreSQL, and call `interfere` once with the process ID of the backend that is
    receiving payloads.
    """

    def on_progress(progress):
        if progress.phase == "copy" and not backends:
            backends.extend(
                connection.execute(
                    "SELECT pid FROM pg_stat_activity WHERE query ~ '^COPY .job_bodies'"
                )
            )
            for (pid,) in backends:
                interfere(pid)

    backends = []
    with stores.open("libsql") as driver:
        driver.add(*[new_job(data=bytes(1 << 20))] * 32)
    with psycopg.connect(stores.url, autocommit=True) as connection:
        result = stores.migrate("postgres", on_progress)
    assert backends
    return result


def test_migration_waits_for_a_server_that_stops_reading(stores):
    def suspend(pid):
        os.kill(pid, signal.SIGSTOP)
        threading.Timer(9, os.kill, (pid, signal.SIGCONT)).start()

    assert migrate_large_payloads(stores, suspend).job_count == 32


def test_interrupted_migration_reports_the_reason_that_the_server_gave(stores):
    with pytest.raises(StartupError, match="administrator command"):
        migrate_large_payloads(
            stores,
            lambda pid: postgres.server().execute(f"SELECT pg_terminate_backend({pid}, 9000)"),
        )
