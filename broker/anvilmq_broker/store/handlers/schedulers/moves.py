"""Records the edits that change the times or the time zone of a schedule (rule 6.19)."""

from __future__ import annotations

from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.schedules import tick_records, timeline, timings
from anvilmq_broker.domain.schedules.scheduler import Scheduler
from anvilmq_broker.store.rows.histories import History
from anvilmq_broker.store.rows.scheduler_rows import Stored
from anvilmq_broker.store.rows.tick_rows import TickWriter
from anvilmq_broker.store.transaction import Transaction


def record(tx: Transaction, stored: Stored, after: Scheduler) -> None:
    """Remember the old schedule, and record its next tick as skipped if that moves to the past."""
    before = stored.definition
    old_encoded = timings.encode(before.spec)
    if old_encoded == timings.encode(after.spec):
        return
    tx.db.run("insert_past_timing", stored.number, tx.now_ms, old_encoded)
    tx.db.run("trim_past_timings", stored.number, retention.PAST_TIMINGS_KEPT)
    old = timings.decode(old_encoded)
    upcoming_ms = old.next_after(tx.now_ms)
    has_ended = before.next_tick_ms is None and not before.suspended
    if upcoming_ms is None or has_ended:
        return
    history = History(tx.db, Stored(stored.number, after))
    moved_ms = timeline.counterpart(upcoming_ms, old, history.timeline.current)
    if moved_ms is None or not before.created_ms < moved_ms <= tx.now_ms:
        return
    if history.record_for(moved_ms) is None:
        cause = tick_records.EDITED
        skipped = tick_records.of_period(stored.number, after.spec, moved_ms, moved_ms, cause)
        TickWriter(tx.db, tx.now_ms).add_ranges([skipped])
