"""Merges the index ranges of many queues into one order, without a statement for each queue."""

from __future__ import annotations

import heapq
from collections.abc import Iterator, Sequence
from typing import Final

import msgspec

from anvilmq_broker.store.db.protocol import Database

Scope = tuple[int, int]
"""The ID of a queue, and a job state."""
Key = tuple[int, int]
"""A job's finish time, or 0 if the order ignores it, and its number."""

_MAX_PAGE: Final = 500
_READ_AHEAD_SCOPES: Final = 100
_READ_AHEAD_KEYS: Final = 8


def split_numbers(joined: str | None) -> list[int]:
    """Parse numbers that SQL has joined, which is much faster than fetching a row for each."""
    return msgspec.json.decode(f"[{joined or ''}]", type=list[int])


def keys(
    db: Database,
    statement: str,
    scopes: Sequence[Scope],
    start: Key,
    limit: int,
    *,
    ascending: bool,
) -> Iterator[Key]:
    """Yield the keys after `start` in order. `limit` is the number that the caller expects to
    need.
    """
    sign, loaded, unfinished = 1 if ascending else -1, list[Key](), list[tuple[Key, Scope]]()

    def read(positions: Sequence[tuple[Key, Scope]], size: int) -> None:
        rows = [(*scope, sign * at_ms, sign * number) for (at_ms, number), scope in positions]
        for queue_id, state, joined in db.run_rows(statement, rows, size) if rows else ():
            values = [sign * value for value in split_numbers(joined)]
            page = list(zip(values[::2], values[1::2], strict=True))
            for key in page:
                heapq.heappush(loaded, key)
            if len(page) == size:
                heapq.heappush(unfinished, (max(page), (queue_id, state)))

    size = min((limit + 1) // max(len(scopes), 1) + 1, _MAX_PAGE)
    read([((sign * start[0], sign * start[1]), scope) for scope in scopes], size)
    while loaded:
        at_ms, number = key = heapq.heappop(loaded)
        yield sign * at_ms, sign * number
        if unfinished and unfinished[0][0] == key:
            # The scopes that would run out next share a statement.
            first, *others = [heapq.heappop(unfinished) for _ in unfinished[:_READ_AHEAD_SCOPES]]
            read([first], size := min(2 * size, _MAX_PAGE))
            read(others, _READ_AHEAD_KEYS)
