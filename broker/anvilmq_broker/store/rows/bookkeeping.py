"""Saves the counters, job counts and producer responses that almost every commit changes.

Writing them to their own tables would cost a small commit three statements and four pages. A commit
therefore stores them in the row that it appends to `events`, and every so often one commit *folds*
them into their tables. The rows from `engine.next_event` onward have yet to be folded.
"""

from typing import Final

import msgspec

from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database

MAX_COMMITS: Final = 256
MAX_ENTRIES: Final = 1_000
"""Fold after this many commits or entries. This is below the size of the cache, which must hold
unfolded responses.
"""


class Response(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A producer's latest sequence number, the encoded response to it, and the request's time."""

    seq: int
    answer: bytes
    used_at_ms: int


class JournalEntry(msgspec.Struct, array_like=True):
    """The values that one commit changed, or the latest values from several. Its encoding is part
    of the stored format.

    Attributes:
        counts: The number of jobs, by (queue, state) key.
    """

    now_ms: int = 0
    next_number: int = 0
    next_front: int = 0
    next_event: int = 0
    counts: dict[int, int] = {}
    producers: dict[str, Response] = {}

    def update(self, later: JournalEntry) -> None:
        self.now_ms, self.next_number = later.now_ms, later.next_number
        self.next_front, self.next_event = later.next_front, later.next_event
        self.counts |= later.counts
        self.producers |= later.producers


class Unfolded(JournalEntry):
    """The entries that have been committed since the last fold."""

    commits: int = 0
    first_event: int = 0

    @property
    def is_full(self) -> bool:
        return self.commits >= MAX_COMMITS or len(self.counts) + len(self.producers) >= MAX_ENTRIES


encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(JournalEntry).decode


def load(db: Database) -> JournalEntry | None:
    """Return the stored entries that have not been folded, if there are any."""
    merged, rows = JournalEntry(), sql.unfolded_bookkeeping(db)
    for (encoded,) in rows:
        merged.update(_decode(encoded))
    return merged if rows else None


def fold(db: Database, entry: JournalEntry) -> None:
    """Write an entry's values to their own tables."""
    sql.set_counters(db, entry.now_ms, entry.next_number, entry.next_front, entry.next_event)
    if entry.counts:
        sql.set_counts(db, entry.counts)
    put_producers(db, entry.producers)


def put_producers(db: Database, responses: dict[str, Response]) -> None:
    if responses:
        rows = [
            (name, response.seq, response.answer, response.used_at_ms)
            for name, response in responses.items()
        ]
        sql.put_producers(db, rows)
