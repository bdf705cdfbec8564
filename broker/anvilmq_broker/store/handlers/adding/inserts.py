"""Writes the rows of new jobs with few statements, which bind each shared value only once."""

from collections.abc import Sequence
from typing import Final

import msgspec

from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.store.db.protocol import Database, Scalar
from anvilmq_broker.store.job_columns import BODIES, JOBS, Table
from anvilmq_broker.store.rows.job_rows import pack_strings

_FEW_ROWS: Final = 12
"""Up to this many rows, it is cheaper to bind their shared values repeatedly than to give them
their own statement.
"""


class Rows(msgspec.Struct):
    """Rows of one table. A column that is in neither mapping has its default.

    Attributes:
        each: Columns with one value per row, starting with the primary key. They take precedence
            over `shared`.
    """

    count: int
    shared: dict[str, Scalar]
    each: dict[str, Sequence[Scalar]]


def write_jobs(db: Database, batches: list[Rows]) -> None:
    """Insert into `jobs`. Small batches are merged, so that jobs with unique options do not take a
    statement each.
    """
    if len(small := [rows for rows in batches if rows.count <= _FEW_ROWS]) > 1:
        batches = [_merge(small), *(rows for rows in batches if rows.count > _FEW_ROWS)]
    for rows in batches:
        _write(db, JOBS, rows)


def write_bodies(
    db: Database, numbers: list[int], jobs: list[NewJob], backoffs: list[bytes | None]
) -> None:
    """Insert into `job_bodies`."""
    payloads = [new.data for new in jobs]
    each: dict[str, Sequence[Scalar]] = {"job_id": numbers, "data": payloads, "backoff": backoffs}
    if any([new.content_type or new.key or new.headers or new.labels for new in jobs]):  # noqa: C419 - a list is faster
        each["content_type"] = [new.content_type or None for new in jobs]
        each["idempotency_key"] = [new.key or None for new in jobs]
        each["headers"] = [pack_strings(new.headers) for new in jobs]
        each["labels"] = [pack_strings(new.labels) for new in jobs]
    _write(db, BODIES, Rows(len(numbers), {}, each))


def _merge(batches: list[Rows]) -> Rows:
    each: dict[str, Sequence[Scalar]] = {}
    names = set[str]().union(*[rows.shared for rows in batches], *[rows.each for rows in batches])
    for name, column in JOBS.columns.items():
        if name in names:
            values: list[Scalar] = []
            for rows in batches:
                values += (
                    rows.each.get(name) or [rows.shared.get(name, column.default)] * rows.count
                )
            each[name] = values
    return Rows(sum([rows.count for rows in batches]), {}, each)


def _write(db: Database, table: Table, rows: Rows) -> None:
    shared, each = rows.shared, {}
    for name, values in rows.each.items():
        first = values[0]
        # Comparing payloads could take longer than binding them.
        if rows.count > 1 and (
            name == "data" or first != values[-1] or values.count(first) < rows.count
        ):
            each[name] = values
            shared.pop(name, None)
        elif first == table.columns[name].default:
            shared.pop(name, None)
        else:
            shared[name] = first
    db.insert(table, shared, each)
