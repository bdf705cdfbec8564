"""Reads a table of any size with bounded memory."""

from collections.abc import Iterator

from anvilmq_broker.store.db.protocol import Database, Row


def rows(db: Database, select: str, *, page: int) -> Iterator[Row]:
    """Yield the rows of a query, which the caller may change or delete as it goes.

    Args:
        select: A query that ends with `KEY > ? ORDER BY KEY LIMIT ?`, where KEY is its first column
            and a unique, positive integer.
        page: How many rows to hold at once. Choose it so that the largest ones take a few MiB.
    """
    after = 0
    while selected := db.execute(select, after, page):
        yield from selected
        after = selected[-1][0]
