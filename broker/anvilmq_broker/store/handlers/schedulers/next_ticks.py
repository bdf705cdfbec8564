"""Chooses the next tick after an edit, a resume or a restore (rule 6.19).

A day's only tick is identified by its date, so a new hour must neither repeat nor drop that date.
"""

from collections.abc import Collection

from anvilmq_broker.domain.schedules import localtime, scheduler, tick_records, timeline, timings
from anvilmq_broker.domain.schedules.scheduler import Scheduler
from anvilmq_broker.store.rows.histories import History


def pass_over_recorded_dates(
    history: History, after: Scheduler, due: Collection[int] = ()
) -> Scheduler:
    """Move the cursor past each date that has a record at another time.

    Args:
        history: The history from before the change.
        after: The changed scheduler.
        due: The ticks that are about to get a record.
    """
    timing = timings.parse_leniently(after.spec)
    while after.next_tick_ms is not None:
        times = history.timeline.times_of_date(after.next_tick_ms, timing) - {after.next_tick_ms}
        if times.isdisjoint(due) and not history.records_at(times):
            break
        after = scheduler.anchored(after, after.next_tick_ms)
    return after


def find_late_tick(history: History, after: Scheduler, now_ms: int) -> int | None:
    """Return the new time of the date that was next, if an edit puts that time in the past."""
    before = history.stored.definition
    if before.has_reached_limit:
        return None
    old = history.timeline.current
    upcoming_ms = old.next_after(max(now_ms, before.anchor_ms))
    if upcoming_ms is None or 0 < before.spec.end_at_ms < upcoming_ms:
        return None
    late_ms = timeline.same_tick(upcoming_ms, old, timings.parse_leniently(after.spec))
    first_ms = max(before.created_ms, after.spec.start_at_ms)
    if late_ms is None or not first_ms <= late_ms <= now_ms:
        return None
    return late_ms


def is_time_of_other_date(history: History, after: Scheduler, late_ms: int) -> bool:
    """Return whether a new time zone gives a late tick the very time of an earlier date's tick."""
    if history.timeline.current.count(late_ms - 1, late_ms):
        return True
    day = tick_records.day_of(late_ms, after.spec.time_zone)
    return any(record.day != day for record in history.records_at([late_ms]))


def describe_shared_time(after: Scheduler, late_ms: int) -> str:
    """Say that a date gets no run, because one time can have only one record."""
    return (
        f"The tick of {after.name} at {_format(after, late_ms)} does not run, because the previous "
        f"date's tick had the same time. To do its work, use `anvilmq schedule run {after.name}`."
    )


def describe_change(before: Scheduler, after: Scheduler, now_ms: int) -> tuple[str, ...]:
    """Say if an edit of the timing changes the next tick."""
    old_ms = before.next_tick_ms
    new_ms = after.next_tick_ms
    if old_ms is None or new_ms is None or old_ms == new_ms:
        return ()
    if timings.are_equal(before.spec, after.spec):
        return ()
    new_time = _format(after, new_ms)
    old_time = _format(before, old_ms)
    sentences = [f"The next tick of {after.name} is at {new_time} instead of {old_time}."]
    if new_ms <= now_ms:
        sentences.append("That time has passed, so the catch-up policy applies.")
    if before.last_tick_ms is not None:
        sentences.append(f"The last tick was at {_format(before, before.last_tick_ms)}.")
    return (" ".join(sentences),)


def _format(definition: Scheduler, at_ms: int) -> str:
    zone = localtime.get_zone(timings.parse_leniently(definition.spec).zone_name)
    return localtime.to_local(at_ms, zone).isoformat()
