"""A salvage saves the jobs that are readable, and lists the others."""

import os
import random
import shutil
import sqlite3
import subprocess
from contextlib import closing

import pytest

from anvilmq_broker.backup.errors import BackupError
from anvilmq_broker.backup.restore import restore
from anvilmq_broker.backup.salvage import CONSEQUENCES, EXEMPT, KEYED_BY_JOB, OWNER_COLUMNS, salvage
from anvilmq_broker.domain import ids
from anvilmq_broker.domain.flows.parameters import Parameter
from anvilmq_broker.domain.messages.graphs import RunLimit
from anvilmq_broker.domain.messages.templates import RunTemplate, TemplateSpec, UpsertTemplate
from anvilmq_broker.domain.messages.tick_history import ListTicks, Outcome
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.db.libsql import volume
from tests.compatibility.broker import BASELINE, RECORDED_AT_MS
from tests.support import graphs
from tests.support.bundles import complete, new_job
from tests.support.clock import FakeClock
from tests.support.graphs import step, store_template
from tests.support.rng import SeededRandom
from tests.support.store_driver import StoreDriver, file_store
from tests.unit.conformance.scheduling import SECOND, Schedules

PAGE_BYTES = 4096
JOB_ROWS = {
    "job_bodies": "job_id",
    "results": "job_id",
    "checkpoints": "job_id",
    "edges": "parent_id",
    "flows": "root_id",
    "graph_steps": "job_id",
    "graph_dependencies": "step_id",
    "template_uses": "graph_id",
}


def query(database, sql):
    with closing(sqlite3.connect(database)) as connection:
        return connection.execute(sql).fetchall()


def contents(database, original):
    """Map each job's number to its state and the rows that affect its outcome, in the columns that
    `original` has.
    """
    jobs = {
        row[0]: [row]
        for row in query(database, "SELECT id, created_ms, name, state, pending, flow_id FROM jobs")
    }
    for table, column in JOB_ROWS.items():
        columns = ", ".join(
            f'"{name}"'
            for (name,) in query(original, f"SELECT name FROM pragma_table_info('{table}')")
        )
        for number, *row in query(
            database, f"SELECT {column}, {columns} FROM {table} ORDER BY rowid"
        ):
            jobs[number].append((table, *row))
    return jobs


def overwrite(data_dir, *pages):
    with (data_dir / volume.DATABASE).open("r+b") as file:
        for page in pages:
            file.seek((page - 1) * PAGE_BYTES)
            file.write(random.Random(page).randbytes(PAGE_BYTES))


def pages_with(data_dir, text):
    data = (data_dir / volume.DATABASE).read_bytes()
    return [
        at // PAGE_BYTES + 1
        for at in range(0, len(data), PAGE_BYTES)
        if text in data[at : at + PAGE_BYTES]
    ]


def run(data_dir, now_ms=RECORDED_AT_MS):
    return salvage(data_dir, str(data_dir.parent / "backups"), now_ms=now_ms, rng=SeededRandom())


def open_store(data_dir):
    return StoreDriver(lambda **_: file_store(data_dir, rng=SeededRandom()), FakeClock())


@pytest.fixture
def store(tmp_path):
    return open_store(tmp_path / "data")


def test_every_table_has_a_rule_for_its_damage_or_is_exempt(tmp_path):
    open_store(tmp_path).store.stop()
    sql = "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT GLOB 'sqlite_*'"
    tables = {name for (name,) in query(tmp_path / volume.DATABASE, sql)}
    assert set(" ".join([*KEYED_BY_JOB, *OWNER_COLUMNS, *CONSEQUENCES, *EXEMPT]).split()) == tables


@pytest.fixture(scope="module")
def released(tmp_path_factory):
    """Provide a database that uses every feature."""
    directory = tmp_path_factory.mktemp("released")
    subprocess.run(["tar", "-xzf", BASELINE / "schema-22.tar.gz", "-C", directory], check=True)
    query(directory / "data" / volume.DATABASE, "PRAGMA wal_checkpoint(TRUNCATE)")
    return directory / "data"


def check_page(released, page, directory):
    data_dir = shutil.copytree(
        released, directory / "data", ignore=shutil.ignore_patterns(volume.BALLAST_FILE)
    )
    overwrite(data_dir, page)
    damaged = (data_dir / volume.DATABASE).read_bytes()
    result = run(data_dir)
    original = released / volume.DATABASE
    before, after = contents(original, original), contents(result.source, original)
    assert after == {number: before[number] for number in after}
    assert len(after) + len(result.lost_jobs) == len(before)
    assert {job.job_id for job in result.lost_jobs} - {""} <= {
        ids.encode(before[number][0][1], number) for number in before.keys() - after.keys()
    }
    assert (
        restore(
            result.source, directory / "new", now_ms=RECORDED_AT_MS, rng=SeededRandom()
        ).inconsistencies
        == []
    )
    assert (data_dir / volume.DATABASE).read_bytes() == damaged
    return result


@pytest.mark.parametrize(
    ("name", "loses_jobs", "warning"),
    [
        ("sqlite_autoindex_checkpoints_1", False, ""),
        ("engine", False, ""),
        ("counts", False, ""),
        ("queues", False, "queues have lost their settings"),
        ("groups", False, "groups have lost their settings"),
        ("scheduler_specs", False, "Apply them again"),
        ("events", False, "events may be missing"),
        ("ticks", False, "keys may be forgotten"),
        ("dedup", True, "keys may be forgotten"),
        ("jobs", True, "has lost a job and is paused"),
        ("job_bodies", True, "has lost a job and is paused"),
        *((table, True, "") for table in JOB_ROWS if table != "job_bodies"),
    ],
)
def test_each_job_is_saved_whole_or_listed_when_a_root_page_is_damaged(
    released, tmp_path, name, loses_jobs, warning
):
    ((page,),) = query(
        released / volume.DATABASE, f"SELECT rootpage FROM sqlite_schema WHERE name = '{name}'"
    )
    result = check_page(released, page, tmp_path)
    assert bool(result.lost_jobs) == loses_jobs
    assert warning in " ".join(result.warnings)


def test_job_without_a_row_is_described_by_its_other_rows(released, tmp_path):
    ((page,),) = query(
        released / volume.DATABASE, "SELECT rootpage FROM sqlite_schema WHERE name = 'jobs'"
    )
    lost = check_page(released, page, tmp_path).lost_jobs
    assert all(job.queue and job.state for job in lost)
    (keyed,) = (job for job in lost if job.idempotency_key == "k1")
    assert keyed.queue == "keys"
    assert keyed.name == "retained"
    assert b"retained" in keyed.data
    assert len(keyed.job_id) == 26


def test_job_with_a_damaged_payload_takes_its_flow_with_it(released, tmp_path):
    page = pages_with(released, b'{"for": "left"')[-1]
    saved = query(check_page(released, page, tmp_path).source, "SELECT name FROM jobs")
    assert saved
    assert {"top", "middle", "left", "right"} & {name for (name,) in saved} == set()


def test_tick_of_a_lost_run_is_unknown(tmp_path, store):
    schedules = Schedules(store)
    schedules.define(limit=2)
    schedules.after(2 * SECOND)
    store.settle(complete(store.start()))
    store.store.stop()
    ((page,),) = query(
        tmp_path / "data" / volume.DATABASE,
        "SELECT rootpage FROM sqlite_schema WHERE name = 'jobs'",
    )
    overwrite(tmp_path / "data", page)
    restore(
        run(tmp_path / "data", store.now_ms).source,
        tmp_path / "new",
        now_ms=store.now_ms,
        rng=SeededRandom(),
    )
    restored = open_store(tmp_path / "new")
    assert [tick.outcome for tick in restored.query(ListTicks("s")).ticks] == [
        Outcome.UNKNOWN,
        Outcome.COMPLETED,
    ]
    restored.store.stop()


def test_only_the_jobs_on_damaged_pages_are_lost_and_the_rest_run(tmp_path, store):
    payloads = [b"<%04d>" % number + b"x" * 500 for number in range(2_000)]
    for start in (0, 1_000):
        store.add(*(new_job(data=payload) for payload in payloads[start : start + 1_000]))
    store.store.stop()
    data = (tmp_path / "data" / volume.DATABASE).read_bytes()
    pages = [pages_with(tmp_path / "data", payloads[number])[-1] for number in (500, 530, 1_999)]
    on_pages = b"".join(data[(page - 1) * PAGE_BYTES : page * PAGE_BYTES] for page in pages)
    overwrite(tmp_path / "data", *pages)

    result = run(tmp_path / "data", store.now_ms)
    restore(result.source, tmp_path / "new", now_ms=store.now_ms, rng=SeededRandom())

    store, ran = open_store(tmp_path / "new"), []
    while running := store.claim(500):
        ran += [job.data for job in running]
        store.settle(*map(complete, running))
    store.store.stop()
    assert ran == [payload for payload in payloads if payload not in on_pages]
    assert [job.state for job in result.lost_jobs] == [State.WAITING] * (2_000 - len(ran))


@pytest.mark.parametrize("marker", [b"middle", b"end"])
def test_large_payload_is_never_saved_with_damage(store, tmp_path, marker):
    padding = b"x" * 10_000
    store.add(
        new_job(data=b'"%smiddle%send"' % (padding, padding)), new_job(data=b'"%s"' % padding)
    )
    store.store.stop()
    (page,) = pages_with(tmp_path / "data", b"xxx" + marker)
    overwrite(tmp_path / "data", page)
    result = run(tmp_path / "data", store.now_ms)
    assert (len(result.lost_jobs), query(result.source, "SELECT data FROM job_bodies")) == (
        1,
        [(b'"%s"' % padding,)],
    )


@pytest.mark.parametrize("index", [0, -1])
def test_damaged_schema_is_reported_and_leaves_no_backup(released, tmp_path, index):
    data_dir = shutil.copytree(released, tmp_path / "data")
    overwrite(data_dir, [1, *pages_with(data_dir, b"CREATE TABLE jobs")][index])
    with pytest.raises(BackupError, match=r"too damaged to salvage.*restore a backup"):
        run(data_dir)
    assert list((tmp_path / "backups").iterdir()) == []


@pytest.mark.parametrize("parameters", ["{}", '{"parts":3}'])
def test_run_of_a_template_with_a_default_parameter_is_saved(store, tmp_path, parameters):
    nodes = graphs.template_nodes(step("write"))
    store.send(
        UpsertTemplate("export", TemplateSpec(nodes, [Parameter("parts", 2, default_json="2")]))
    )
    store.send(RunTemplate("export", parameters))
    store.store.stop()
    result = run(tmp_path / "data", store.now_ms)
    assert (result.job_count, result.lost_flows, result.damaged_tables) == (2, [], [])


def test_lost_run_passes_its_slot_on(tmp_path, store):
    for name, data in (("holder", "<damaged>" * 2_000), ("waiter", None)):
        nodes = graphs.template_nodes(graphs.step(name, data=data))
        store.send(
            UpsertTemplate(name, TemplateSpec(nodes, concurrency=RunLimit(name, name="shared")))
        )
        store.send(RunTemplate(name))
    store.store.stop()
    overwrite(tmp_path / "data", *pages_with(tmp_path / "data", b"<damaged>" * 440))
    restore(
        run(tmp_path / "data").source, tmp_path / "new", now_ms=RECORDED_AT_MS, rng=SeededRandom()
    )
    store = open_store(tmp_path / "new")
    assert [job.name for job in store.claim(2)] == ["waiter"]
    store.store.stop()


def test_damaged_table_of_slots_costs_only_the_unfinished_runs_that_have_a_limit(tmp_path, store):
    for name, limit in (("plain", None), ("limited", RunLimit("limited"))):
        nodes = graphs.template_nodes(graphs.step("work"), finally_steps=[graphs.step("unlock")])
        store.send(UpsertTemplate(name, TemplateSpec(nodes, concurrency=limit)))
        store.send(RunTemplate(name))
    store.store.stop()
    zero_newest_rows(tmp_path / "data", "slots", "sqlite_autoindex_slots_1")
    assert [flow.template for flow in run(tmp_path / "data").lost_flows] == ["limited"]


def zero_newest_rows(data_dir, *tables, size=PAGE_BYTES):
    """Zero the end of each table's last leaf page."""
    database = data_dir / volume.DATABASE
    data = bytearray(database.read_bytes())
    for table in tables:
        ((page,),) = query(database, f"SELECT rootpage FROM sqlite_schema WHERE name = '{table}'")
        # An interior page names its last child at offset 8.
        while data[start := (page - 1) * PAGE_BYTES] == 5:
            page = int.from_bytes(data[start + 8 : start + 12])
        data[start + PAGE_BYTES - size : start + PAGE_BYTES] = bytes(size)
    database.write_bytes(data)


def test_jobs_that_lost_both_rows_are_listed_and_can_be_added_again(tmp_path, store):
    jobs = [new_job(key=f"invoice-{number}", data=b'"%s"' % (b"x" * 60)) for number in range(300)]
    store.add(*jobs)
    store.store.stop()
    zero_newest_rows(tmp_path / "data", "jobs", "job_bodies")
    result = run(tmp_path / "data", store.now_ms)
    assert result.job_count < 300
    assert [job.idempotency_key for job in result.lost_jobs] == [
        job.key for job in jobs[result.job_count :]
    ]
    restore(result.source, tmp_path / "new", now_ms=store.now_ms, rng=SeededRandom())
    store = open_store(tmp_path / "new")
    assert all(map(store.exists, store.add(*jobs)))
    store.store.stop()


@pytest.mark.parametrize("table", ["graph_steps", "graph_dependencies", "edges", "flows", "jobs"])
def test_zeroed_sector_costs_whole_flows_which_are_listed_with_their_template(
    store, tmp_path, table
):
    store_template(
        store, "release", step("approve", signal=0), step("publish", "approve"), params=["build"]
    )
    for build in range(100):
        store.send(RunTemplate("release", f'{{"build":{build}}}'))
    store.store.stop()
    zero_newest_rows(tmp_path / "data", table, size=512)
    result = run(tmp_path / "data", store.now_ms)
    assert 0 < len(result.lost_jobs) == 3 * len(result.lost_flows) == 300 - result.job_count
    assert all(job.in_flow for job in result.lost_jobs)
    assert {job.flow_id for job in result.lost_jobs} == {flow.flow_id for flow in result.lost_flows}
    assert "Do not add them one by one" in " ".join(result.warnings)
    if table != "flows":
        assert {(flow.template, flow.parameters_json[:9]) for flow in result.lost_flows} == {
            ("release", '{"build":')
        }


@pytest.mark.parametrize("missing_bytes", [100, PAGE_BYTES])
def test_truncated_file_loses_only_the_jobs_at_its_end(store, tmp_path, missing_bytes):
    store.add(*[new_job(data=b'"%s"' % (b"x" * 300))] * 1_000)
    store.store.stop()
    database = tmp_path / "data" / volume.DATABASE
    os.truncate(database, database.stat().st_size - missing_bytes)
    result = run(tmp_path / "data", store.now_ms)
    assert (result.job_count > 950, result.job_count + len(result.lost_jobs)) == (True, 1_000)


@pytest.mark.parametrize("payload", [b"[%sNaN]" % (b"20.5," * 500), bytes(5_000), b"plain text"])
def test_undamaged_payload_that_is_not_json_is_kept_and_named(store, tmp_path, payload):
    job = store.add_one(data=payload)
    store.store.stop()
    result = run(tmp_path / "data", store.now_ms)
    assert (result.job_count, result.suspect_job_ids) == (
        1,
        [ids.encode(job.created_ms, job.number)],
    )


def test_restore_of_a_backup_that_was_on_hold_reports_the_hold(released, tmp_path):
    options = {"now_ms": RECORDED_AT_MS, "rng": SeededRandom()}
    source = run(shutil.copytree(released, tmp_path / "data")).source
    assert not restore(source, tmp_path / "running", **options).on_hold
    restore(source, tmp_path / "held", hold=True, **options)
    assert restore(
        run(tmp_path / "held", RECORDED_AT_MS + 1_000).source, tmp_path / "new", **options
    ).on_hold
