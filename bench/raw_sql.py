"""Measures a minimal SQL queue, as a lower bound for the cost of the broker's storage layer.

It uses the same database driver, but only one table without history, constraints or idempotency
records.
"""

import time
from pathlib import Path

from anvilmq_broker.store.db.libsql import drivers
from anvilmq_broker.store.db.protocol import Row
from anvilmq_broker.store.db.sqlite.connection import Connection

_PRAGMAS = (
    "journal_mode=WAL",
    "synchronous=FULL",
    "wal_autocheckpoint=0",
    "mmap_size=0",
    "cache_size=-8192",
)
_SCHEMA = (
    (
        "CREATE TABLE jobs (id INTEGER PRIMARY KEY, queue INTEGER, state INTEGER, priority INTEGER, ready_at INTEGER,"
        " token TEXT, worker TEXT, data BLOB) STRICT"
    ),
    "CREATE INDEX line ON jobs (queue, priority, ready_at, id) WHERE state = 1",
)


def measure(directory: Path, jobs: int, batch: int, payload: bytes) -> dict[str, float]:
    """Return the microseconds per job to add, claim and settle, with one transaction per batch."""
    connection = drivers.connect(directory / "raw.db")
    try:
        for pragma in _PRAGMAS:
            connection.execute(f"PRAGMA {pragma}")
        for statement in _SCHEMA:
            connection.execute(statement)
        return _run(connection, jobs, batch, payload)
    finally:
        connection.close()


def _run(connection: Connection, jobs: int, batch: int, payload: bytes) -> dict[str, float]:
    run = connection.execute
    add = "INSERT INTO jobs VALUES " + ", ".join(
        ["(?, 1, 1, 0, 1700000000000, NULL, NULL, ?)"] * batch
    )
    claim = (
        "UPDATE jobs SET state = 3, token = hex(randomblob(16)), worker = 'w' WHERE id IN (SELECT id FROM jobs"
        " WHERE queue = 1 AND state = 1 ORDER BY priority, ready_at, id LIMIT ?) RETURNING id, token, data"
    )
    settle = (
        "UPDATE jobs SET state = 5, token = NULL FROM (SELECT column1 AS id, column2 AS token FROM (VALUES "
        + ", ".join(["(?, ?)"] * batch)
        + ")) AS given WHERE jobs.id = given.id AND jobs.token = given.token RETURNING jobs.id"
    )
    held: list[Row] = []
    begun, cpu = time.perf_counter_ns(), time.thread_time_ns()
    done = 0
    for first in range(0, jobs + batch, batch):
        run("BEGIN IMMEDIATE")
        if held:
            done += len(run(settle, tuple(value for row in held for value in row[:2])))
        if first < jobs:
            run(
                add,
                tuple(value for offset in range(batch) for value in (first + offset + 1, payload)),
            )
            held = run(claim, (batch,))
        run("COMMIT")
    taken = time.perf_counter_ns() - begun
    assert done == len(range(0, jobs, batch)) * batch, f"{done} jobs settled"
    return {"us": taken / done / 1_000, "cpu_us": (time.thread_time_ns() - cpu) / done / 1_000}
