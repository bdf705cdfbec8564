"""Records the edits that change the times or the time zone of a schedule (rule 6.19)."""

from __future__ import annotations

from anvilmq_broker.domain.messages.tick_history import Cause, Outcome
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.schedules import localtime, tick_records, timeline, timings
from anvilmq_broker.domain.schedules.scheduler import Scheduler
from anvilmq_broker.store.rows import tick_rows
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
    history = History(tx.db, Stored(stored.number, after))
    moved_ms = _moved_into_past(tx, before, after)
    if moved_ms is not None and history.record_for(moved_ms) is None:
        # People edit holidays routinely, and do not expect that to cost a run.
        is_holiday = timings.differ_only_in_exclusions(before.spec, after.spec)
        cause = Cause.DROPPED if is_holiday else Cause.EDITED
        # A holiday moves all of a day's ticks, so later ones can be in the past too.
        skipped = tick_records.of_period(stored.number, after.spec, moved_ms, tx.now_ms, cause)
        TickWriter(tx.db, tx.now_ms).add_ranges([skipped])


def _moved_into_past(tx: Transaction, before: Scheduler, after: Scheduler) -> int | None:
    """Return the new time of the next tick, if an edit has moved it into the past."""
    old = timings.parse_leniently(before.spec)
    upcoming_ms = old.next_after(tx.now_ms)
    has_ended = before.next_tick_ms is None and not before.suspended
    if upcoming_ms is None or has_ended:
        return None
    moved_ms = timeline.counterpart(upcoming_ms, old, timings.parse_leniently(after.spec))
    return moved_ms if moved_ms is not None and before.created_ms < moved_ms <= tx.now_ms else None


def warnings(tx: Transaction, stored: Stored, after: Scheduler) -> tuple[str, ...]:
    """Warn if an edit makes a tick fire again, or moves the next one into the past."""
    if timings.are_equal(stored.definition.spec, after.spec) or after.has_reached_limit:
        return ()
    moved_ms = _moved_into_past(tx, stored.definition, after)
    if moved_ms is None or after.suspended:
        return _of_repeated_tick(tx, stored, after)
    if History(tx.db, stored).records_at([moved_ms]):
        return ()
    zone = localtime.get_zone(timings.parse_leniently(after.spec).zone_name)
    time = localtime.to_local(moved_ms, zone).isoformat()
    command = f"`anvilmq schedule repair {after.name} --from {time} --include skipped`"
    problem = f"The next tick of {after.name} moves to {time}, which has passed, so it is skipped."
    return (f"{problem} To run it, use {command}.",)


def _of_repeated_tick(tx: Transaction, stored: Stored, after: Scheduler) -> tuple[str, ...]:
    latest = next(tick_rows.newest_first(tx.db, stored.number, 0, tx.now_ms + 1), None)
    if latest is None or (latest.latest is None and latest.outcome != Outcome.COMPLETED):
        return ()
    old = History(tx.db, stored).timeline.timing_of(latest.end_ms)
    new = timings.parse_leniently(after.spec)
    moved_ms = timeline.counterpart(latest.end_ms, old, new) if old else None
    if old is None or moved_ms is None or moved_ms <= tx.now_ms:
        return ()
    old_time = localtime.to_local(latest.end_ms, localtime.get_zone(old.zone_name)).isoformat()
    new_time = localtime.to_local(moved_ms, localtime.get_zone(new.zone_name)).isoformat()
    if not after.spec.start_at_ms <= moved_ms <= (after.spec.end_at_ms or moved_ms):
        return ()
    warning = (
        f"The tick of {after.name} at {old_time} has already run, and fires again at {new_time}. "
        "To avoid that, use the old schedule until the new time has passed."
    )
    return (warning,)
