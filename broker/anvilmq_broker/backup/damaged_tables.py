"""Copies the readable rows of a damaged database, which is attached as `damaged`."""

# ruff: noqa: S608 - the names come from the schema

from collections.abc import Iterator
from contextlib import suppress
from itertools import pairwise
from typing import Final

import msgspec

from anvilmq_broker.domain.errors import Constraint, Corrupt
from anvilmq_broker.store.db.sqlite.connection import Connection
from anvilmq_broker.store.db.sqlite.stdlib import StdlibConnection
from anvilmq_broker.store.db.tables import Table

_MAX_ROWID: Final = (1 << 53) - 1
_PAGE_SIZE: Final = 1_000
_DAMAGE: Final = (Corrupt, Constraint)
_MESSAGEPACK_COLUMNS: Final = frozenset({
    "backoff", "body", "bookkeeping", "decision", "defaults", "definition", "details", "headers", "info", "labels",
    "owner", "recent_starts", "spec", "step",
})  # fmt: skip
"""The BLOB columns with MessagePack. A TEXT column can share a name, as `flows.defaults` does."""


def copy(db: StdlibConnection, table: Table) -> list[range] | None:
    """Copy a table's readable rows into the main database.

    Return None if the table is intact, and otherwise the ranges of row IDs that may have lost rows.
    """
    columns = "SELECT name FROM pragma_table_info(?, ?)"
    if db.execute(columns, (table.name, "damaged")) != db.execute(columns, (table.name, "main")):
        raise Corrupt("its schema is unreadable")
    # The column `wr` is true for a WITHOUT ROWID table, which cannot be scanned by row ID.
    if db.execute("SELECT 1 FROM pragma_table_list(?) WHERE schema = 'main' AND wr", (table.name,)):
        return _copy_whole(db, table)
    _copy_around_damage(db, table)
    is_complete = _is_complete(db, table.name)
    had_garbled_rows = _delete_garbled(db, table, is_damaged=not is_complete)
    if is_complete and not had_garbled_rows:
        return None
    return _possibly_lost_ranges(db, table)


def _copy_around_damage(db: Connection, table: Table) -> None:
    """Copy a table's rows in ranges of row IDs, skipping the damaged pages.

    A scan stops at a damaged page. Probes at growing distances then find a readable row beyond it,
    and a backward scan from there finds where the damage ends.
    """
    ranges_to_copy = [(1, _MAX_ROWID)]
    while ranges_to_copy:
        low, high = ranges_to_copy.pop()
        damage_start = _scan(db, table, low, high, step=1)
        if damage_start > high:
            continue  # The whole range was copied.
        probe_results = (_seek(db, table, rowid, high) for rowid in _probes(damage_start, high))
        readable_rowid = next(filter(None, probe_results), None)
        if readable_rowid is None:
            continue
        damage_end = _scan(db, table, damage_start, readable_rowid - 1, step=-1)
        ranges_to_copy.append((readable_rowid, high))
        # There may be readable rows between two damaged pages.
        ranges_to_copy.append((damage_start, damage_end))


def _possibly_lost_ranges(db: Connection, table: Table) -> list[range]:
    """Return the gaps between the copied row IDs, except those that the original provably had."""
    rows = db.execute(f"SELECT rowid FROM main.{table.name} ORDER BY rowid")
    rowids = [rowid for (rowid,) in rows]
    gaps = (range(before + 1, after) for before, after in pairwise((0, *rowids, _MAX_ROWID)))
    return [gap for gap in gaps if gap and not _was_empty(db, table.name, gap)]


def missing_keys(db: Connection, table: str, columns: str, index: str = "") -> str:
    """Return a query for the keys of the rows that were not copied intact, which it reads from
    `index` or a unique one.
    """
    if not (index := index or _unique_index(db, table)):
        raise Corrupt("its schema is unreadable")
    keys = [
        "rowid",
        *(
            name
            for (name,) in db.execute("SELECT name FROM pragma_index_info(?, 'main')", (index,))
        ),
    ]
    is_same = " AND ".join(f"copied.{key} = original.{key}" for key in keys)
    return (
        f"SELECT {columns} FROM damaged.{table} AS original INDEXED BY {index} "
        f"WHERE rowid IS NOT NULL AND NOT EXISTS (SELECT 1 FROM main.{table} AS copied WHERE {is_same})"
    )


def _unique_index(db: Connection, table: str) -> str:
    rows = db.execute(
        "SELECT name FROM pragma_index_list(?, 'damaged') WHERE origin <> 'c' ORDER BY origin",
        (table,),
    )
    return rows[0][0] if rows else ""


def _is_complete(db: Connection, table: str) -> bool:
    """Count the original rows, because a search by row ID can silently skip an overwritten row."""
    copied = db.execute(f"SELECT count(*) FROM main.{table}")
    if index := _unique_index(db, table):
        with suppress(Corrupt):
            if db.execute(f"SELECT count(rowid) FROM damaged.{table} INDEXED BY {index}") > copied:
                return False
    with suppress(Corrupt):
        return db.execute(f"SELECT count(rowid) FROM damaged.{table} NOT INDEXED") == copied
    return False


def _was_empty(db: Connection, table: str, hole: range) -> bool:
    """Return whether a scan of the original table goes straight from the row before a hole to the
    row after it.
    """
    expected = [(rowid,) for rowid in (hole.start - 1, hole.stop) if 0 < rowid < _MAX_ROWID]
    start = f"WHERE rowid >= {hole.start - 1}" if hole.start > 1 else ""
    with suppress(Corrupt):
        return (
            db.execute(
                f"SELECT rowid FROM damaged.{table} NOT INDEXED {start} LIMIT {2 if start else 1}"
            )
            == expected
        )
    return False


def _delete_garbled(db: StdlibConnection, table: Table, *, is_damaged: bool) -> bool:
    """Delete copied rows with invalid text or MessagePack, and return whether there were any."""
    texts = [name for name, kind in zip(table.columns, table.types, strict=True) if kind == "TEXT"]
    text = " || ".join(["''", *(f"coalesce({name}, '')" for name in texts)])
    packed_columns = _MESSAGEPACK_COLUMNS.intersection(table.columns).difference(texts)
    columns = ", ".join(["rowid", f"CAST({text} AS BLOB)", *packed_columns])
    garbled = []
    for rowid, encoded, *packed in db.stream(f"SELECT {columns} FROM main.{table.name}"):
        try:
            for value in filter(None, packed):
                msgspec.msgpack.decode(value)
            if "\0" in encoded.decode() and is_damaged:
                garbled.append((rowid,))
        except ValueError, TypeError, msgspec.DecodeError:
            garbled.append((rowid,))
    db.execute_many(f"DELETE FROM main.{table.name} WHERE rowid = ?", garbled)
    return bool(garbled)


def _copy_whole(db: Connection, table: Table) -> list[range] | None:
    try:
        db.execute(f"INSERT INTO main.{table.name} SELECT * FROM damaged.{table.name} WHERE true")
    except _DAMAGE:
        return [range(_MAX_ROWID)]
    return None


def _scan(db: Connection, table: Table, low: int, high: int, *, step: int) -> int:
    """Copy rows from one end of a range. Return the row ID at which damage stopped the scan, or one
    beyond the range.
    """
    columns, limit = f"rowid, {table.column_list}", _PAGE_SIZE
    sql = (
        f"INSERT INTO main.{table.name} ({columns}) SELECT {columns} FROM damaged.{table.name} NOT INDEXED "
        # The second condition skips overwritten row IDs, which SQLite would otherwise assume to be
        # in order.
        "WHERE rowid BETWEEN ?1 AND ?2 AND +rowid BETWEEN ?1 AND ?2 "
        f"ORDER BY rowid {'ASC' if step > 0 else 'DESC'} LIMIT ?3 RETURNING rowid"
    )
    while low <= high:
        try:
            copied = [rowid for (rowid,) in db.execute(sql, (low, high, limit))]
        except _DAMAGE:
            if limit == 1:
                break
            limit = 1
        else:
            low, high = (
                (max(copied, default=high) + 1, high)
                if step > 0
                else (low, min(copied, default=low) - 1)
            )
    return low if step > 0 else high


def _probes(low: int, high: int) -> Iterator[int]:
    return (low + (1 << shift) for shift in range((high - low).bit_length()))


def _seek(db: Connection, table: Table, start: int, high: int) -> int | None:
    """Return the row ID from `start` onward at which a scan can continue, or None if that part is
    unreadable.
    """
    try:
        rows = db.execute(
            f"SELECT rowid FROM damaged.{table.name} NOT INDEXED WHERE rowid >= ? LIMIT 1", (start,)
        )
    except _DAMAGE:
        return None
    rowid: int = rows[0][0] if rows and rows[0][0] <= high else start
    return rowid if rowid >= start else None
