"""Reads schedulers or templates in the order of their names."""

from __future__ import annotations

from collections.abc import Iterator

from anvilmq_broker.store import schema
from anvilmq_broker.store.db.protocol import Database, Row


def scan(db: Database, statement: str, after: str, prefix: str, page_size: int) -> Iterator[Row]:
    """Yield the rows whose names have the prefix and follow `after`. The statement's first column
    is the name.
    """
    while rows := db.run(statement, after, prefix, prefix + schema.MAX_TEXT, page_size):
        yield from rows
        if len(rows) < page_size:
            return
        after, *_ = rows[-1]
