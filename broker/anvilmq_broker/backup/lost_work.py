"""Removes the incomplete jobs and flows from a salvaged database, and describes them.

The temporary table `lost` starts with the jobs that have lost a row. `unreadable` has what an index
knows about the jobs whose own row is lost.
"""

# ruff: noqa: S608 - the names come from the schema

import re
from typing import Final

import msgspec

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import schema
from anvilmq_broker.store.db.protocol import Row
from anvilmq_broker.store.db.sqlite.database import SqliteDatabase
from anvilmq_broker.store.rows import job_rows

_OVERWRITTEN_JSON: Final = re.compile(rb'[\[{"][^\0-\10]{255,}[\0-\10]')
"""A long value that starts as JSON text and continues as binary data."""
_FIND_FLOWS: Final = (
    "CREATE TEMP TABLE members (id INTEGER PRIMARY KEY, flow_id, flow_created_ms)",
    "INSERT INTO members SELECT id, flow_id, flow_created_ms FROM jobs WHERE flow_id > 0",
    "INSERT OR IGNORE INTO members (id, flow_id) SELECT job_id, flow_id FROM graph_steps UNION SELECT root_id, root_id FROM flows",
    """WITH RECURSIVE linked (id, flow_id) AS (
        SELECT id, flow_id FROM members
        UNION SELECT child_id, flow_id FROM linked CROSS JOIN edges ON parent_id = id WHERE child_id NOT IN (SELECT id FROM members)
        UNION SELECT parent_id, flow_id FROM linked CROSS JOIN edges ON child_id = id WHERE parent_id NOT IN (SELECT id FROM members)
    ) INSERT OR IGNORE INTO members (id, flow_id) SELECT id, flow_id FROM linked""",
    # These jobs belong to a flow that has no other readable row.
    "INSERT OR IGNORE INTO members (id, flow_id) SELECT parent_id, 0 FROM edges UNION SELECT child_id, 0 FROM edges",
)
_REMOVALS: Final = (
    "INSERT OR IGNORE INTO lost SELECT id FROM unreadable",
    "INSERT OR IGNORE INTO lost SELECT id FROM jobs WHERE id NOT IN (SELECT job_id FROM job_bodies)",
    "INSERT OR IGNORE INTO lost SELECT id FROM jobs WHERE queue_id NOT IN (SELECT id FROM queues)",
    "INSERT OR IGNORE INTO lost SELECT job_id FROM job_bodies WHERE job_id NOT IN (SELECT id FROM jobs)",
    "INSERT OR IGNORE INTO lost SELECT id FROM members WHERE flow_id IN (SELECT flow_id FROM members WHERE id IN lost)",
    "DELETE FROM dedup WHERE job_id IN lost",
    "UPDATE dedup SET pending_job_id = NULL, pending_created_ms = NULL WHERE pending_job_id IN lost",
    # Nothing would release a job that waits for the holder of a deduplication ID.
    (
        f"INSERT OR IGNORE INTO lost SELECT id FROM jobs WHERE state < {State.COMPLETED:d} AND traits & {schema.SUCCESSOR} "
        "AND id NOT IN (SELECT pending_job_id FROM dedup WHERE pending_job_id IS NOT NULL)"
    ),
    "DELETE FROM template_uses WHERE graph_id IN lost",
    "DELETE FROM schedulers WHERE id NOT IN (SELECT scheduler_id FROM scheduler_specs)",
)
_DESCRIBE: Final = f"""CREATE TEMP TABLE described AS SELECT
    l.id, m.flow_id, m.flow_created_ms, j.id IS NULL AS has_no_row, coalesce(j.created_ms, r.job_created_ms) AS created_ms,
    b.headers, b.labels, q.name AS queue, coalesce(j.name, r.name) AS name, coalesce(j.state, u.state) AS state,
    coalesce(b.idempotency_key, r.key) AS idempotency_key, b.data, b.content_type, j.group_id, j.custom_id, j.priority,
    j.scheduler, nullif(j.run_at, {schema.SQL_CONSTANTS["NO_DEADLINE"]}) AS due_at_ms, j.expires_at AS expires_at_ms,
    j.traits & {schema.DURABLE} OR l.id IN (SELECT job_id FROM checkpoints) AS durable
FROM lost AS l LEFT JOIN jobs AS j USING (id) LEFT JOIN unreadable AS u USING (id) LEFT JOIN members AS m USING (id)
LEFT JOIN job_bodies AS b ON b.job_id = l.id LEFT JOIN receipts AS r ON r.job_id = l.id
LEFT JOIN queues AS q ON q.id = coalesce(j.queue_id, u.queue_id, r.queue_id) GROUP BY l.id"""
_FIELDS: Final = (
    "queue", "name", "state", "idempotency_key", "data", "content_type", "group_id", "custom_id", "priority", "scheduler",
    "due_at_ms", "expires_at_ms",
)  # fmt: skip
_TO_REPEAT: Final = f"""SELECT id FROM described WHERE coalesce(flow_id, id) NOT IN (
    SELECT id FROM described WHERE state = {State.COMPLETED:d})"""
"""The jobs that give up their keys. Completed jobs and flows keep theirs, so that a repeated add
cannot run them twice.
"""


class LostJob(msgspec.Struct, frozen=True, rename="camel"):
    """The readable details of a job that was left out. The others are empty.

    Attributes:
        in_flow: Whether the job may be part of a flow, even if the flow's ID is unreadable. It must
            not be added alone.
        durable: Whether the job had saved steps, which run again if it is added again.
    """

    job_id: str = ""
    queue: str = ""
    name: str = ""
    state: int = 0
    idempotency_key: str = ""
    data: bytes = b""
    content_type: str = ""
    headers: dict[str, str] = {}
    labels: dict[str, str] = {}
    group_id: str = ""
    custom_id: str = ""
    priority: int = 0
    scheduler: str = ""
    due_at_ms: int = 0
    expires_at_ms: int = 0
    flow_id: str = ""
    in_flow: bool = False
    durable: bool = False


class LostFlow(msgspec.Struct, frozen=True, rename="camel"):
    """The readable details of a flow that was left out. `name`, `state` and `idempotency_key` are
    those of its root.
    """

    flow_id: str
    name: str
    state: int
    idempotency_key: str
    template: str
    parameters_json: str


def check_values(db: SqliteDatabase) -> None:
    """Look for damage inside stored JSON values, which SQLite itself cannot detect.

    If a value starts as JSON and turns into binary data, it was overwritten, and its job goes into
    `lost`. Other invalid JSON may be what the client sent, because the broker accepts it. Such a
    job is kept, and goes into the table `suspect` so that it can be reported.
    """
    db.execute("CREATE TEMP TABLE suspect (id INTEGER PRIMARY KEY)")
    for table, column in (("job_bodies", "data"), ("results", "data"), ("checkpoints", "value")):
        invalid = (
            f"SELECT rowid, job_id FROM {table} WHERE length({column}) AND coalesce(content_type, '') IN ('', 'application/json') "
            f"AND NOT json_valid(CAST({column} AS TEXT))"
        )
        for rowid, number in db.execute(invalid):
            ((value,),) = db.connection.execute(
                f"SELECT {column} FROM {table} WHERE rowid = ?", (rowid,)
            )
            outcome = "lost" if _OVERWRITTEN_JSON.match(value) else "suspect"
            db.connection.execute(f"INSERT OR IGNORE INTO {outcome} VALUES (?)", (number,))


def suspect_ids(db: SqliteDatabase) -> list[str]:
    """Return the IDs of the saved jobs that have a value which is not valid JSON."""
    return [
        ids.encode(*row)
        for row in db.execute("SELECT created_ms, id FROM jobs WHERE id IN suspect")
    ]


def remove(db: SqliteDatabase, damaged: list[str]) -> tuple[list[LostJob], list[LostFlow]]:
    """Delete the lost jobs and the rest of their flows, and return descriptions of them.

    `damaged` names the damaged tables.
    """
    _delete_records(db, "job_id IN (SELECT job_id FROM discarded_jobs)")
    db.execute("DELETE FROM discarded_jobs")
    for statement in _FIND_FLOWS:
        db.execute(statement)
    if "jobs" in damaged:
        _mark_missing_jobs_as_lost(db)
    for statement in (*_REMOVALS, _DESCRIBE):
        db.execute(statement)
    report = _describe(db, has_every_edge="edges" not in damaged)
    # Release idempotency keys, so that the lost work can be added again.
    db.execute(
        f"DELETE FROM receipts WHERE job_id IN lost AND (expires_at IS NULL OR job_id IN ({_TO_REPEAT}))"
    )
    db.execute(f"DELETE FROM triggers WHERE job_id IN ({_TO_REPEAT})")
    db.execute("DELETE FROM jobs WHERE id IN lost")
    _delete_orphans(db)
    _delete_records(db, "job_id NOT IN (SELECT id FROM jobs)")
    return report


def _delete_records(db: SqliteDatabase, condition: str) -> None:
    """Delete logs and checkpoints, which have no foreign key to their jobs."""
    for table in ("job_logs", "checkpoints"):
        db.execute(f"DELETE FROM {table} WHERE {condition}")


def _mark_missing_jobs_as_lost(db: SqliteDatabase) -> None:
    """Add to `lost` every job that another table refers to, but that has no row in `jobs`."""
    find_foreign_keys = """SELECT t.name, k."from" FROM main.sqlite_schema AS t, pragma_foreign_key_list(t.name, 'main') AS k
            WHERE t.type = 'table' AND k."table" = 'jobs'"""
    references_without_foreign_key = [
        ("members", "id"),  # A temporary table of the jobs that belong to flows.
        ("job_logs", "job_id"),
        ("checkpoints", "job_id"),
        # A receipt records an idempotency key. It has no expiry time until its job finishes.
        ("(SELECT job_id FROM receipts WHERE expires_at IS NULL)", "job_id"),
    ]
    for table, column in (*db.execute(find_foreign_keys), *references_without_foreign_key):
        db.execute(
            f"INSERT OR IGNORE INTO lost SELECT {column} FROM {table} WHERE {column} NOT IN (SELECT id FROM jobs)"
        )


def _delete_orphans(db: SqliteDatabase) -> None:
    """Delete the rows that violate a foreign key, and repeat until there are none."""
    find_orphans = (
        'SELECT "table", json_group_array(rowid) FROM pragma_foreign_key_check GROUP BY 1'
    )
    while orphans := db.execute(find_orphans):
        for table, rowids in orphans:
            db.connection.execute(
                f"DELETE FROM {table} WHERE rowid IN (SELECT value FROM json_each(?))", (rowids,)
            )


def _describe(db: SqliteDatabase, *, has_every_edge: bool) -> tuple[list[LostJob], list[LostFlow]]:
    flows = db.execute(
        """SELECT flow_id, max(coalesce(flow_created_ms, CASE WHEN id = flow_id THEN created_ms END)),
        coalesce(template, ''), coalesce(parameters, '')
        FROM described LEFT JOIN flows ON root_id = flow_id WHERE flow_id IS NOT NULL GROUP BY flow_id"""
    )
    flow_ids = {number: _public_id(created_ms, number) for number, created_ms, *_ in flows}

    def to_job(row: Row) -> LostJob:
        number, created_ms, flow, has_no_row, durable, headers, labels, *values = row
        return LostJob(
            job_id=flow_ids.get(number) or _public_id(created_ms, number),
            headers=job_rows.unpack_strings(headers) or {},
            labels=job_rows.unpack_strings(labels) or {},
            flow_id=flow_ids.get(flow, ""),
            in_flow=flow is not None or bool(has_no_row and not has_every_edge),
            durable=bool(durable),
            **{
                field: value
                for field, value in zip(_FIELDS, values, strict=True)
                if value is not None
            },
        )

    columns = ", ".join(
        ("id", "created_ms", "flow_id", "has_no_row", "durable", "headers", "labels", *_FIELDS)
    )
    jobs = {
        row[0]: to_job(row) for row in db.execute(f"SELECT {columns} FROM described ORDER BY id")
    }
    return [*jobs.values()], [
        LostFlow(
            flow_ids[number], root.name, root.state, root.idempotency_key, template, parameters
        )
        for number, _, template, parameters in flows
        for root in [jobs.get(number, LostJob())]
    ]


def _public_id(created_ms: int | None, number: int) -> str:
    return ids.encode(created_ms, number) if created_ms else ""
