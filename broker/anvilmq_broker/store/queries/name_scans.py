"""Reads schedulers or templates in the order of their names."""

from collections.abc import Callable, Iterator

from anvilmq_broker.store import schema
from anvilmq_broker.store.db.protocol import Database


def scan[NamedRow: tuple[str, *tuple[object, ...]]](
    db: Database,
    statement: Callable[[Database, str, str, str, int], list[NamedRow]],
    after: str,
    prefix: str,
    page_size: int,
) -> Iterator[NamedRow]:
    """Yield the rows whose names have the prefix and follow `after`. The statement's first column
    is the name.
    """
    while rows := statement(db, after, prefix, prefix + schema.MAX_TEXT, page_size):
        yield from rows
        if len(rows) < page_size:
            return
        after = rows[-1][0]
