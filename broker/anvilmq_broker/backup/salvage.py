"""Makes a backup from the readable part of a damaged database, and reports what is missing from it.

A job is left out if any row that affects its outcome is unreadable, and so is the rest of its flow.
"""

# ruff: noqa: S608 - the names come from the schema

from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

import msgspec

from anvilmq_broker.backup import create, damaged_tables, lost_work, snapshot, verify
from anvilmq_broker.backup.errors import BackupError, reporting
from anvilmq_broker.backup.lost_work import LostFlow, LostJob
from anvilmq_broker.backup.progress import OnProgress, Progress, ignore
from anvilmq_broker.domain.errors import Corrupt, StoreError
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import protocol, schema
from anvilmq_broker.store.db import migrations
from anvilmq_broker.store.db.libsql import damaged_log, maintenance, volume
from anvilmq_broker.store.db.sqlite.database import SqliteDatabase
from anvilmq_broker.store.db.sqlite.stdlib import StdlibConnection
from anvilmq_broker.store.db.sqlite.tables import SqliteTables
from anvilmq_broker.store.handlers.graphs import progress
from anvilmq_broker.store.handlers.groups import gate
from anvilmq_broker.store.handlers.ticks import tick_outcomes
from anvilmq_broker.store.rows import bookkeeping
from anvilmq_broker.store.store import SqlStore

_Gaps = dict[str, list[range]]
"""By damaged table, the ranges of row IDs that may have lost rows."""

_UNFINISHED: Final = f"state < {State.COMPLETED:d}"
KEYED_BY_JOB: Final = {
    "results": f"state = {State.COMPLETED:d}",
    "flows": "flow_id = id",
    "graph_steps": "flow_id IS NOT NULL",
}
"""The tables whose row ID is a job's number, and the jobs that can have such a row."""
OWNER_COLUMNS: Final = {
    "edges": "parent_id",
    "checkpoints": "job_id",
    "graph_dependencies": "step_id",
    "template_uses": "graph_id",
    "slots": "graph_id",
}
"""The tables whose primary key contains the number of the job that needs the row."""
CONSEQUENCES: Final = {
    "queues": "Some queues have lost their settings and are paused. Configure and resume them.",
    "groups": "Some groups have lost their settings and are paused. Configure and resume them.",
    "schedulers scheduler_specs templates": "Some schedulers or templates may be missing. Apply them again.",
    "receipts dedup producers ticks triggers": "Some keys may be forgotten, so a repeated request can add a second job.",
    "attempts job_logs job_progress events removed_jobs": "Some history, logs, progress or events may be missing.",
    "tick_runs tick_days kept_runs manual_runs past_timings": "The history of some schedulers may be incomplete.",
    "waiting_letters": "Some failed jobs may not get their dead letters.",
    "run_records": "Some FlowRuns may run again if their resources are recreated.",
    "pending_steps template_revisions": "If you have pinned runs, or a large flow was being changed, check that they finish.",
}
"""The tables whose damage costs no job, and the warning that it gives."""
EXEMPT: Final = {
    "jobs job_bodies": "Each job has a row in both, so either one shows what the other has lost.",
    "counts group_counts engine": "They are recomputed from the jobs.",
    "tick_histories": "A restore recomputes it.",
    "discarded_jobs": "A salvage deletes the logs and checkpoints that have no job.",
    "old_failures": "Retention lists a failed job again if its row is missing.",
    "restart_graces": "A restore clears it.",
    "meta": "It holds only markers, and a restore sets the ones that it needs.",
}
"""The other tables, and why they need no rule. A test checks that every table is in one of these
four dictionaries.
"""
_LOST_WATCHES: Final = "SELECT watched_id FROM slots WHERE watched_id NOT IN (SELECT id FROM jobs)"
_ADVANCE_COUNTERS: Final = """UPDATE engine SET
    next_number = (SELECT max(value) FROM (
        SELECT next_number AS value UNION ALL SELECT max(id) + 1 FROM jobs UNION ALL SELECT max(ready_seq) + 1 FROM jobs
        UNION ALL SELECT max(job_id) + 1 FROM job_bodies UNION ALL SELECT max(job_id) + 1 FROM removed_jobs
        UNION ALL SELECT max(id) + 1 FROM unreadable)),
    next_front = min(next_front, (SELECT coalesce(min(ready_seq), 0) - 1 FROM jobs)),
    next_event = max(next_event, (SELECT coalesce(max(first + transitions), 0) FROM events))"""


class Salvaged(msgspec.Struct, frozen=True, rename="camel"):
    """The new backup, and what it lacks. `suspect_job_ids` names the saved jobs that have invalid
    JSON.
    """

    source: str
    job_count: int
    damaged_tables: list[str]
    lost_jobs: list[LostJob]
    warnings: list[str]
    lost_flows: list[LostFlow]
    suspect_job_ids: list[str]


def salvage(
    data_dir: Path,
    url: str,
    *,
    now_ms: int,
    rng: protocol.RandomSource,
    on_progress: OnProgress = ignore,
) -> Salvaged:
    """Back up what can be read from a stopped broker's database, which is not changed. Raise
    BackupError on failure.
    """
    source = data_dir / volume.DATABASE
    if not source.exists():
        raise BackupError(f"{data_dir} has no database; pass the broker's data directory")
    work = create.staging_path(data_dir, url).with_suffix(".salvage")
    with (
        reporting(f"salvage {data_dir}"),
        closing(verify.lock(data_dir)),
        snapshot.staging_directory(work),
    ):
        volume.create_directory((work / volume.DATABASE).parent)
        ignored_commits = damaged_log.count_ignored_commits(data_dir)
        connection = StdlibConnection(work / volume.DATABASE)
        with closing(SqliteDatabase(connection)) as db:
            try:
                damaged = _copy_tables(db, connection, source, now_ms, on_progress)
                on_progress(Progress("repairing"))
                if (entry := bookkeeping.load(db)) is not None:
                    bookkeeping.fold(db, entry)
                db.execute(_ADVANCE_COUNTERS)
                lost_work.check_values(db)
                jobs, flows = lost_work.remove(db, damaged)
                suspects = lost_work.suspect_ids(db)
                warnings = [
                    *_warnings(damaged, ignored_commits, jobs, suspects),
                    *_repair_groups(db, now_ms, rng),
                ]
            except (Corrupt, msgspec.DecodeError) as error:
                raise BackupError(
                    f"{source} is too damaged to salvage ({error}); restore a backup"
                ) from error
        manifest = create.create_backup(
            work, url, now_ms=now_ms, label="salvaged", on_progress=on_progress
        )
    backup = f"{url.rstrip('/')}/{manifest.name}.db"
    return Salvaged(backup, manifest.job_count, damaged, jobs, warnings, flows, suspects)


def _warnings(
    damaged: list[str], ignored_commits: int, lost: list[LostJob], suspects: list[str]
) -> Iterator[str]:
    if ignored_commits >= damaged_log.MIN_LOST:
        yield f"{damaged_log.describe(ignored_commits).capitalize()}. The jobs that they added or changed cannot be listed."
    yield from (text for tables, text in CONSEQUENCES.items() if set(tables.split()) & set(damaged))
    if {"jobs", "job_bodies"} <= set(damaged):
        yield "More jobs may be missing than are listed."
    if {"jobs", "job_bodies", *KEYED_BY_JOB, *OWNER_COLUMNS} & set(damaged):
        yield "A saved job that was stored next to the damage may have a changed value, which cannot be detected."
    if suspects:
        yield f"Some saved jobs have a value that is not valid JSON, and may be damaged (suspectJobIds: {len(suspects):,})."
    if any(job.in_flow for job in lost):
        yield "Some lost jobs belong to flows. Do not add them one by one. Start each flow in lostFlows again instead."
    if any(job.durable for job in lost):
        yield "Some lost jobs had saved steps, which run again if you add those jobs again."


def _copy_tables(
    db: SqliteDatabase,
    connection: StdlibConnection,
    source: Path,
    now_ms: int,
    on_progress: OnProgress,
) -> list[str]:
    """Copy the readable rows of `source` into the new database, and return the names of the damaged
    tables.

    Two temporary tables record the damage. `lost` has the jobs that may have lost a row in another
    table, and `unreadable` has the jobs whose own rows are gone.
    """
    run = connection.execute
    steps = migrations.load("sqlite")
    _attach(connection, source)
    ((version,),) = run("PRAGMA damaged.user_version")
    run("DETACH damaged")  # A migration can turn off the pragma that the damaged file needs.
    migrations.check_version(version, steps[-1].version)
    for statement in (
        "PRAGMA main.synchronous = OFF",
        "PRAGMA foreign_keys = OFF",
        "PRAGMA cell_size_check = ON",
    ):
        run(statement)
    # Copy at the source's schema version, so that the columns match. The later migrations run at
    # the end.
    migrations.migrate(db, steps[: max(version, 1)])
    _attach(connection, source)
    run("DELETE FROM main.engine")  # Remove the initial row, to make way for the source's.
    run("CREATE TEMP TABLE lost (id INTEGER PRIMARY KEY)")
    run("CREATE TEMP TABLE unreadable (id INTEGER PRIMARY KEY, queue_id, state)")
    gaps: _Gaps = {}
    copied_bytes = 0
    total_bytes = source.stat().st_size
    for table in SqliteTables(db).discover():
        on_progress(Progress("reading", min(copied_bytes, total_bytes), total_bytes))
        if (table_gaps := damaged_tables.copy(connection, table)) is not None:
            gaps[table.name] = table_gaps
        copied_bytes, _ = maintenance.page_usage(db.connection)

    _record_lost_jobs(db, connection, gaps)
    _pause_damaged_queues_and_groups(db, connection, gaps, now_ms)

    # If the engine's only row was unreadable, give it the initial counters of a new database.
    run("INSERT OR IGNORE INTO main.engine VALUES (1, 0, 0, ?, 1, -1, 1)", (now_ms,))
    run("DETACH damaged")
    run("PRAGMA writable_schema = OFF")
    migrations.migrate(db, steps)
    return sorted(gaps)


def _attach(connection: StdlibConnection, source: Path) -> None:
    # Without this, SQLite refuses a file that is shorter than its header says.
    connection.execute("PRAGMA writable_schema = ON")
    try:
        connection.execute("ATTACH ? AS damaged", (f"{source.absolute().as_uri()}?mode=ro",))
    except StoreError as error:
        # SQLite gives the same error for a file that it may not read as for a damaged schema. Open
        # the file here, so that a permission problem raises OSError instead of Corrupt.
        source.open("rb").close()
        raise Corrupt("its schema is unreadable") from error


def _record_owners_of_missing_rows(connection: StdlibConnection, table: str) -> None:
    """Add the jobs whose rows are missing from a damaged table to the temporary table `lost`.

    The table's index still shows which job each missing row belonged to. If the index is damaged
    too, every job that can have a row in the table counts as lost.
    """
    try:
        select_owners = damaged_tables.missing_keys(connection, table, OWNER_COLUMNS[table])
        connection.execute(f"INSERT OR IGNORE INTO lost {select_owners}")
    except Corrupt:
        if table == "slots":  # Only runs with a concurrency limit have slots.
            _lose_limited_runs(connection)
            return
        if table == "checkpoints":
            can_have_row = f"traits & {schema.DURABLE}"
        else:  # The other tables describe flows.
            can_have_row = "flow_id IS NOT NULL"
        connection.execute(
            f"INSERT OR IGNORE INTO lost SELECT id FROM main.jobs WHERE {can_have_row}"
        )


def _record_lost_jobs(db: SqliteDatabase, connection: StdlibConnection, gaps: _Gaps) -> None:
    """Record the jobs that the damage affects in two temporary tables.

    `lost` gets the jobs that may have lost a row in another table, and `unreadable` gets those
    whose own rows are gone. `gaps` has the ranges of unreadable row IDs in each damaged table.
    """
    run = connection.execute
    # In these tables, a row ID is a job's number, so the gaps identify the affected jobs.
    for name in gaps.keys() & KEYED_BY_JOB:
        for gap in gaps[name]:
            can_have_row = KEYED_BY_JOB[name]  # An SQL condition on the job.
            jobs = f"SELECT id FROM main.jobs WHERE id BETWEEN ? AND ? AND {can_have_row}"
            run(f"INSERT OR IGNORE INTO lost {jobs}", (gap[0], gap[-1]))
    for name in gaps.keys() & OWNER_COLUMNS:
        _record_owners_of_missing_rows(connection, name)
    if "jobs" in gaps:
        with suppress(Corrupt):
            jobs = damaged_tables.missing_keys(
                db.connection, "jobs", "id, queue_id, state", "jobs_by_state"
            )
            run(f"INSERT OR IGNORE INTO unreadable {jobs}")


def _pause_damaged_queues_and_groups(
    db: SqliteDatabase, connection: StdlibConnection, gaps: _Gaps, now_ms: int
) -> None:
    """Recreate lost queues and groups as paused, so that no job runs with the wrong settings.

    `gaps` has an entry for each damaged table. `missing_keys` returns a query that reads the given
    columns of the lost rows from an index of the damaged database.
    """
    run = connection.execute
    if "queues" in gaps:
        queues = damaged_tables.missing_keys(
            db.connection, "queues", "rowid, name, ?1, ?1, 'its settings were lost'"
        )
        run(
            f"INSERT OR REPLACE INTO main.queues (id, name, created_ms, paused_at, paused_reason) {queues}",
            (now_ms,),
        )
    if "groups" in gaps:
        pause = "INSERT OR IGNORE INTO main.groups (queue_id, group_id, paused_at)"
        with suppress(Corrupt):  # The index may be damaged too.
            run(
                f"{pause} {damaged_tables.missing_keys(connection, 'groups', 'queue_id, group_id, ?')}",
                (now_ms,),
            )
        # In case the index missed some, also recreate any missing group that has unfinished jobs.
        run(
            f"{pause} SELECT queue_id, group_id, ? FROM main.jobs WHERE {_UNFINISHED} AND group_id IS NOT NULL",
            (now_ms,),
        )


def _lose_limited_runs(connection: StdlibConnection) -> None:
    """Add the runs that may have held or awaited a concurrency slot to the table `lost`.

    These are the runs that have a concurrency limit, in flows that have unfinished jobs.
    """
    owners = connection.execute(
        "SELECT j.id, s.definition FROM main.jobs AS j JOIN main.graph_steps AS s ON s.job_id = j.id "
        f"WHERE j.traits & {schema.SQL_CONSTANTS['FLAG_OWNER']} "
        f"AND j.flow_id IN (SELECT flow_id FROM main.jobs WHERE {_UNFINISHED})"
    )
    for number, definition in owners:
        try:
            step = msgspec.msgpack.decode(definition, type=NewNode).step
        except msgspec.DecodeError:
            step = None  # The definition is unreadable, so assume that it had a limit.
        if step is None or step.concurrency is not None:
            connection.execute("INSERT OR IGNORE INTO lost VALUES (?)", (number,))


def _repair_groups(db: SqliteDatabase, now_ms: int, rng: protocol.RandomSource) -> list[str]:
    """Pause the groups whose later jobs would overtake a lost one, and queue the next job of the
    others.
    """
    db.execute(
        "CREATE TEMP TABLE saved (queue_id INTEGER, group_id TEXT, jobs, PRIMARY KEY (queue_id, group_id))"
    )
    db.execute(
        f"INSERT INTO saved SELECT queue_id, group_id, count(*) FROM jobs WHERE {_UNFINISHED} GROUP BY 1, 2"
    )
    members = (
        "SELECT jobs FROM saved AS s WHERE s.queue_id = g.queue_id AND s.group_id = g.group_id"
    )
    paused = db.connection.execute(
        f"UPDATE groups AS g SET paused_at = coalesce(paused_at, ?) WHERE members > coalesce(({members}), 0) "
        "RETURNING group_id, (SELECT name FROM queues WHERE id = queue_id)",
        (now_ms,),
    )
    store = SqlStore(db, rng=rng)
    opening = store.start(recount=True)
    batch = store.begin(opening.now_ms)
    for queue in opening.queues:
        gate.recompute_all(batch, batch.get_or_create_queue(queue))
    tick_outcomes.after_restore(batch)
    # A lost run must pass its slot on.
    batch.staged.ended_watches |= {number for (number,) in db.execute(_LOST_WATCHES)}
    progress.advance(batch)
    batch.commit()
    return [
        f"Group {group!r} in queue {queue!r} has lost a job and is paused."
        for group, queue in paused
    ]
