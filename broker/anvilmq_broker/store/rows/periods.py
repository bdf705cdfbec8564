"""Finds the tick before a run's own, so that the periods of consecutive ticks meet (rule 6.22).

After an edit, that tick can be one of an earlier schedule. The timeline supplies the candidates,
because a tick has no record while it is due, during a suspension or after it has expired.
"""

from collections import defaultdict
from collections.abc import Sequence
from functools import cached_property
from typing import NamedTuple

from anvilmq_broker.domain.messages.schedulers import SchedulerSpec
from anvilmq_broker.domain.schedules import timeline
from anvilmq_broker.domain.schedules.scheduler import Scheduler
from anvilmq_broker.domain.schedules.timeline import Era, Timeline
from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.rows.histories import History
from anvilmq_broker.store.rows.scheduler_rows import Stored


class PreviousTick(NamedTuple):
    """A tick's time, and the time zone that gives it its date."""

    at_ms: int | None
    zone: str


class Periods:
    """Finds the previous ticks of many schedulers, and reads all of their edits at once."""

    def __init__(self, db: Database, definitions: Sequence[Scheduler]) -> None:
        self._db = db
        self._definitions = definitions

    def previous_tick(
        self, definition: Scheduler, at_ms: int, *, is_manual: bool
    ) -> tuple[int | None, str]:
        """Return the same as the function `previous_tick`, usually without reading anything."""
        spec = definition.spec
        previous_ms = timeline.previous_tick(spec, at_ms, is_manual=is_manual)
        is_unedited = definition.updated_ms == definition.created_ms
        last_ms = definition.last_tick_ms or 0
        has_fired_since_edit = previous_ms == last_ms and last_ms > definition.updated_ms
        if is_unedited or has_fired_since_edit or definition.name not in self._retimed:
            return previous_ms, spec.time_zone
        return previous_tick(self._retimed[definition.name], at_ms, is_manual=is_manual)

    @cached_property
    def _retimed(self) -> dict[str, History]:
        """The histories of the schedulers that have had another schedule, by name."""
        edited = {one.name: one for one in self._definitions if one.updated_ms != one.created_ms}
        timings = defaultdict[tuple[str, int], list[tuple[int, str]]](list)
        for name, number, until_ms, timing in sql.past_timings_of(self._db, list(edited)):
            timings[name, number].append((until_ms, timing))
        histories = {}
        for (name, number), past in timings.items():
            history = History(self._db, Stored(number, edited[name]))
            history.timeline = Timeline(edited[name], sorted(past))
            histories[name] = history
        return histories


def previous_tick(history: History, at_ms: int, *, is_manual: bool = False) -> PreviousTick:
    """Return the tick before a run's own, under whichever schedule applied then."""
    spec = history.stored.definition.spec
    eras = history.timeline.eras_with_late_ticks
    own_era = next((era for era in eras if era.has_tick(at_ms)), None)
    # A backfill can have a time that was never a tick. Such times follow each other.
    if len(eras) == 1 or (own_era is None and not is_manual):
        return _by_current_schedule(spec, at_ms, is_manual=is_manual)
    candidates = [tick for era in eras if (tick := _last_tick_before(history, era, at_ms))]
    if candidates:
        return max(candidates)
    if own_era is None or is_manual:
        return _by_current_schedule(spec, at_ms, is_manual=is_manual)
    # This is the scheduler's first tick.
    first_ms = own_era.timing.last_until(at_ms - 1, max(spec.start_at_ms - 1, 0))
    return PreviousTick(first_ms, own_era.timing.zone_name)


def _last_tick_before(history: History, era: Era, before_ms: int) -> PreviousTick | None:
    """Return the last tick that the scheduler had under one schedule before a time."""
    definition = history.stored.definition
    after_ms = max(era.after_ms, definition.created_ms)
    until_ms = min(before_ms - 1, era.until_ms, definition.spec.end_at_ms or before_ms)
    while until_ms > after_ms and (at_ms := era.timing.last_until(until_ms, after_ms)):
        if at_ms < definition.spec.start_at_ms and not history.records_at([at_ms]):
            return None
        if not _was_passed_over(history, at_ms, before_ms):
            return PreviousTick(at_ms, era.timing.zone_name)
        until_ms = at_ms - 1
    return None


def _was_passed_over(history: History, at_ms: int, own_ms: int) -> bool:
    """Return whether a scheduled time got no tick, because its date has one at another time."""
    if at_ms == history.stored.definition.last_tick_ms:
        return False
    other_times = history.timeline.other_times(at_ms)
    if not other_times:
        return False
    recorded = {record.tick_ms for record in history.records_at({at_ms, *other_times})}
    return at_ms not in recorded and (bool(recorded) or own_ms in other_times)


def _by_current_schedule(spec: SchedulerSpec, at_ms: int, *, is_manual: bool) -> PreviousTick:
    return PreviousTick(timeline.previous_tick(spec, at_ms, is_manual=is_manual), spec.time_zone)
