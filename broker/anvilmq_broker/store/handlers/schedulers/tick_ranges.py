"""Loads and replaces the records in a range, for repairs and for marking ticks as done."""

from collections.abc import Sequence
from itertools import islice
from typing import Final, NamedTuple

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.schedules import tick_records
from anvilmq_broker.domain.schedules.tick_records import TickRecord
from anvilmq_broker.store.rows import tick_rows
from anvilmq_broker.store.rows.scheduler_rows import Stored
from anvilmq_broker.store.rows.tick_rows import TickWriter
from anvilmq_broker.store.transaction import Transaction

MAX_RECORDS: Final = 20_000
"""The number of records that one request examines."""
MAX_LISTED: Final = 500
"""The number of records in a response."""


class Clipped(NamedTuple):
    """A stored record, and its part within a range."""

    whole: TickRecord
    part: TickRecord


def end_of(tx: Transaction, stored: Stored, to_ms: int) -> int:
    """Return the exclusive end of a range, limited to the ticks that the schedule has passed."""
    # The schedule has yet to fire its next tick, even if a backfill has given it a record.
    limits = (to_ms, tx.now_ms + 1, stored.definition.next_tick_ms)
    return min(limit for limit in limits if limit)


def load(tx: Transaction, stored: Stored, from_ms: int, to_ms: int) -> list[Clipped] | Rejection:
    """Return the records from `from_ms` up to but excluding `to_ms`, oldest first."""
    end_ms = end_of(tx, stored, to_ms)
    scan = tick_rows.newest_first(tx.db, stored.number, from_ms, end_ms)
    records = list(islice(scan, MAX_RECORDS + 1))
    if len(records) > MAX_RECORDS:
        message = f"the range has more than {MAX_RECORDS} records; use a shorter range at a time"
        return Rejection("INVALID_FIELD", message, "from_at_ms")
    clipped = []
    for whole in reversed(records):
        part = tick_records.clip(whole, from_ms, end_ms - 1)
        if part is not None:
            clipped.append(Clipped(whole, part))
    return clipped


def split(writer: TickWriter, whole: TickRecord, parts: Sequence[TickRecord]) -> None:
    """Store consecutive parts of a record, and keep its ticks before and after them."""
    earlier = tick_records.clip(whole, whole.tick_ms, parts[0].tick_ms - 1)
    later = tick_records.clip(whole, parts[-1].end_ms + 1, whole.end_ms)
    writer.split(whole, [part for part in (earlier, *parts, later) if part is not None])
