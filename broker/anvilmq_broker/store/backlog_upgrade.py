"""Moves the backlogs that version 0.9 stored as JSON to the waiting list.

A migration cannot do this, because the record of a tick needs its local date.
"""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain.messages.tick_history import TickSource, Waits
from anvilmq_broker.domain.schedules import scheduler, tick_records
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.rows import scheduler_rows, tick_rows
from anvilmq_broker.store.rows.scheduler_rows import Stored
from anvilmq_broker.store.rows.tick_rows import TickWriter


class _Backlog(msgspec.Struct):
    """The stored backlog of a scheduler, whose `next_tick` stayed at the first of its ticks.

    Attributes:
        planned_until_ms: The time up to which each tick had joined the backlog or been missed.
        outage_until_ms: The last tick of an outage, or 0.
        is_displaced: Whether a repair had contributed to the delay.
        delay_ms: How long after its tick the latest run started, if it came from the backlog.
    """

    ticks: tuple[int, ...] = ()
    planned_until_ms: int = 0
    outage_until_ms: int = 0
    is_displaced: bool = False
    delay_ms: int | None = None


def convert(db: Database, now_ms: int) -> None:
    """Convert every stored backlog, in the caller's transaction."""
    for encoded, *columns in db.run("schedulers_with_backlogs"):
        stored = scheduler_rows.to_stored(tuple(columns))
        _convert(db, stored, msgspec.json.decode(encoded, type=_Backlog), now_ms)
        db.run("clear_backlog", stored.number)


def _convert(db: Database, stored: Stored, backlog: _Backlog, now_ms: int) -> None:
    definition = stored.definition
    writer = TickWriter(db, now_ms)
    for at_ms in backlog.ticks:
        record = writer.isolate(stored, at_ms)
        if not record.is_handled:
            waits = Waits.OUTAGE if at_ms <= backlog.outage_until_ms else Waits.HELD
            due_ms = scheduler.due_ms_of(definition, at_ms)
            writer.save(record, tick_records.waiting(record, waits, due_ms))
    if backlog.delay_ms and definition.last_tick_ms is not None:
        tick = (stored.number, definition.last_tick_ms)
        latest = tick_rows.covering(db, [tick]).get(tick)
        if latest and latest.latest and latest.latest_source == TickSource.SCHEDULE:
            started = TickWriter(db, latest.latest.created_ms)
            started.link(tick, latest.latest, TickSource.SCHEDULE, backlog.delay_ms)
            started.flush()
    writer.flush()
    if definition.repair is not None:
        repair = replace(definition.repair, delays_schedule=backlog.is_displaced)
        scheduler_rows.set_repair(db, stored, repair)
    if backlog.ticks:
        after = scheduler.with_next_tick(definition, backlog.planned_until_ms)
        after = replace(after, first_waiting_ms=backlog.ticks[0])
        scheduler_rows.save_states(db, [Stored(stored.number, after)])
