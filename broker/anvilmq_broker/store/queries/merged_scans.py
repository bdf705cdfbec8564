"""Merges the index ranges of many queues into one order, without a statement for each queue.

Each scope is a range of an index, which the database returns in order, one page at a time. The keys
of all pages that have been read wait in one heap. The smallest of them is the next key overall,
provided that no scope has a smaller key that is still unread.

That condition always holds. A scope whose last page was not full has no unread keys. Any other
scope's unread keys all follow the last key of that page, and its next page is read as soon as that
key leaves the heap, before another key is taken. Reading a scope's next page sooner is also safe,
because it only adds keys that follow those of the same scope in the heap. No key is read twice,
because each page starts after the last key of the one before.

The heaps return their smallest item first. A descending scan therefore negates both parts of each
key that it reads, which reverses their order, and negates them again for the caller and for SQL.
"""

import heapq
from collections.abc import Callable, Iterator, Sequence
from typing import Final

import msgspec

from anvilmq_broker.store.db.protocol import Database

Scope = tuple[int, int]
"""The ID of a queue, and a job state."""
Key = tuple[int, int]
"""A job's finish time, or 0 if the order ignores it, and its number."""
Statement = Callable[
    [Database, list[tuple[int, int, int, int]], int], list[tuple[int, int, str | None]]
]
"""Takes rows of a scope and a key, and a page size. Returns each scope with its joined keys."""

_MAX_PAGE: Final = 500
_READ_AHEAD_SCOPES: Final = 100
_READ_AHEAD_KEYS: Final = 8


def split_numbers(joined: str | None) -> list[int]:
    """Parse numbers that SQL has joined, which is much faster than fetching a row for each."""
    return msgspec.json.decode(f"[{joined or ''}]", type=list[int])


def keys(
    db: Database,
    statement: Statement,
    scopes: Sequence[Scope],
    start: Key,
    limit: int,
    *,
    ascending: bool,
) -> Iterator[Key]:
    """Yield the keys after `start` in order. `limit` is the number that the caller expects to
    need.
    """
    sign = 1 if ascending else -1
    loaded: list[Key] = []  # A heap of the keys that have been read, and not yet yielded.
    unfinished: list[tuple[Key, Scope]] = []  # A heap of the last key of each full page.

    def read(positions: Sequence[tuple[Key, Scope]], size: int) -> None:
        if not positions:
            return
        rows = [(*scope, sign * at_ms, sign * number) for (at_ms, number), scope in positions]
        for queue_id, state, joined in statement(db, rows, size):
            # The text alternates between the time and the number of each key.
            values = [sign * value for value in split_numbers(joined)]
            page = list(zip(values[::2], values[1::2], strict=True))
            for key in page:
                heapq.heappush(loaded, key)
            if len(page) == size:
                heapq.heappush(unfinished, (max(page), (queue_id, state)))

    size = min((limit + 1) // max(len(scopes), 1) + 1, _MAX_PAGE)
    read([((sign * start[0], sign * start[1]), scope) for scope in scopes], size)
    while loaded:
        key = heapq.heappop(loaded)
        at_ms, number = key
        yield sign * at_ms, sign * number
        if unfinished and unfinished[0][0] == key:
            # The scopes that would run out next share a statement.
            first, *others = [heapq.heappop(unfinished) for _ in unfinished[:_READ_AHEAD_SCOPES]]
            size = min(2 * size, _MAX_PAGE)
            read([first], size)
            read(others, _READ_AHEAD_KEYS)
