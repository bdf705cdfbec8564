"""Checks the date of a new run for a person who can be asked about it (rule 6.18).

The date comes from the run's stated time, and never from its data or parameters. A backfill, a
retry and an unchanged Run again name their tick. The other runs are matched to one here, and all of
them get their warnings from `tick_findings`. A template need not have a scheduler, so its direct
runs are also compared with each other.
"""

import itertools
import json
from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

from anvilmq_broker.domain.flows.template import Template
from anvilmq_broker.domain.jobs.view import Listed
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import RunSource
from anvilmq_broker.domain.messages.templates import RunTemplate
from anvilmq_broker.domain.messages.tick_history import ManualKind, Outcome
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.schedules import localtime, schedule, tick_records
from anvilmq_broker.domain.schedules.facts import format_id
from anvilmq_broker.domain.schedules.tick_records import TickRecord
from anvilmq_broker.store import sql
from anvilmq_broker.store.handlers.ticks import repeat_warnings, repeated_ticks
from anvilmq_broker.store.rows import definition_scopes, run_sources, scheduler_rows
from anvilmq_broker.store.rows.histories import History
from anvilmq_broker.store.transaction import Transaction

_MAX_SCHEDULERS: Final = 20
_MAX_RECENT_RUNS: Final = 1_000
_MAX_RETRIED_RUNS: Final = 20
_SAME_DATE_MS: Final = 3 * tick_records.DAY_MS
"""An upper bound on the distance between two times that have one date in different zones."""
_LAST_DAY: Final = schedule.LAST_MS // tick_records.DAY_MS - 1
_DOES_WORK: Final = (Outcome.UNFINISHED, Outcome.COMPLETED)


class _DirectRun(msgspec.Struct, frozen=True):
    ref: JobRef
    queue: str
    source: RunSource
    date: str

    @property
    def warning(self) -> str:
        run = f"Run {format_id(self.ref)} of {self.source.template}"
        return f"{run} already has the date {self.date} and these parameters."


def date_at(at_ms: int, time_zone: str) -> str:
    """Return the value of `$(run.date)` for a time."""
    return localtime.date_of(_day_at(at_ms, time_zone)).isoformat()


def of_template_run(tx: Transaction, command: RunTemplate, at_ms: int) -> tuple[str, ...]:
    """Warn about each tick of the template's schedulers that has the run's time or date."""
    day = _day_at(at_ms, command.time_zone)
    warnings = []
    for (name,) in sql.names_of_template_schedulers(tx.db, command.name, _MAX_SCHEDULERS):
        stored = scheduler_rows.find(tx.db, name)
        if stored is None or definition_scopes.check_scheduler(tx.db, name, command.allowed):
            continue
        history = History(tx.db, stored)
        record = history.record_for(command.run_time_ms) if command.run_time_ms else None
        record = record or _only_tick_on(history, day)
        if record is not None:
            warnings += repeat_warnings.of_new_run(history, record, tx.now_ms)
    return tuple(warnings)


def of_earlier_direct_run(
    tx: Transaction, command: RunTemplate, template: Template, at_ms: int
) -> tuple[str, ...]:
    """Warn if a completed or unfinished direct run has the same time and parameters."""
    zone = command.time_zone or localtime.DEFAULT_ZONE
    states_time = bool(command.run_time_ms)
    for run in _direct_runs(tx, command.name, at_ms, zone, states_time=states_time):
        is_visible = queue_scope.allowed(run.queue, command.allowed)
        if is_visible and repeated_ticks.has_same_parameters(run.source, command, template):
            return (run.warning,)
    return ()


def of_retried_direct_runs(tx: Transaction, jobs: Iterable[Listed]) -> tuple[str, ...]:
    """Warn of each retried direct run whose time and parameters another direct run has."""
    flows = dict.fromkeys(job.flow for job in jobs if job.flow and not job.scheduler)
    warnings = []
    for flow in itertools.islice(flows, _MAX_RETRIED_RUNS):
        own = run_sources.find(tx.db, flow.number)
        if own is not None:
            zone = own.time_zone or localtime.DEFAULT_ZONE
            states_time = own.run_time_ms != flow.created_ms
            runs = _direct_runs(tx, own.template, own.run_time_ms, zone, states_time=states_time)
            for run in runs:
                if run.ref != flow and _values(run.source) == _values(own):
                    warnings.append(run.warning)
                    break
    return tuple(warnings)


def _direct_runs(
    tx: Transaction, template: str, at_ms: int, zone: str, *, states_time: bool
) -> Iterator[_DirectRun]:
    """Yield a template's completed and unfinished direct runs for a time.

    The newest comes first, so that one which starts during a question causes a new warning.
    """
    rows = sql.template_runs_for_times(
        tx.db,
        template,
        _MAX_RECENT_RUNS,
        at_ms - _SAME_DATE_MS,
        at_ms + _SAME_DATE_MS,
    )
    for row in sorted(rows, key=lambda row: row.root_id, reverse=True):
        if not states_time and row.run_time_ms == row.created_ms:
            continue  # Neither run states a time.
        other_zone = row.time_zone or zone
        if _is_same_time(at_ms, zone, row.run_time_ms, other_zone):
            source = run_sources.find(tx.db, row.root_id)
            assert source is not None
            date = date_at(row.run_time_ms, other_zone)
            ref = JobRef(row.root_id, row.created_ms)
            yield _DirectRun(ref, tx.queue_name(row.queue_id), source, date)


def _values(source: RunSource) -> dict[str, object]:
    """Return a run's parameters, including the defaults that it used."""
    defaults: dict[str, object] = json.loads(source.defaults_json or "{}")
    given: dict[str, object] = json.loads(source.parameters_json or "{}")
    return defaults | given


def _is_same_time(first_ms: int, first_zone: str, second_ms: int, second_zone: str) -> bool:
    """Compare the times of two runs. The start of a day stands for that whole date."""
    if first_ms == second_ms:
        return True
    day = _day_at(first_ms, first_zone)
    if day != _day_at(second_ms, second_zone):
        return False
    is_first_a_date = first_ms == tick_records.start_of(day, first_zone)
    return is_first_a_date or second_ms == tick_records.start_of(day, second_zone)


def of_coming_tick(history: History, now_ms: int) -> list[str]:
    """Warn if Run now has the date of a tick that is still to come."""
    record = _only_tick_on(history, _day_at(now_ms, history.timeline.current.zone_name))
    if record is None or record.tick_ms <= now_ms:
        return []
    return repeat_warnings.of_new_run(history, record, now_ms)


def of_earlier_trigger(history: History, now_ms: int) -> list[str]:
    """Warn if another Run now has the same date, unless it failed or was cancelled."""
    zone = history.timeline.current.zone_name
    date = date_at(now_ms, zone)
    name = history.stored.definition.name
    for run in reversed(history.manual_runs):
        is_effective = run.kind == ManualKind.TRIGGER and run.outcome in _DOES_WORK
        if is_effective and date_at(run.at_ms, zone) == date:
            return [f"Manual run {format_id(run.ref)} of {name} already has the date {date}."]
    return []


def has_several_ticks_today(history: History, now_ms: int) -> bool:
    """Return whether the schedule is so frequent that today's date identifies no tick."""
    bounds = _bounds_of(history, _day_at(now_ms, history.timeline.current.zone_name))
    return bounds is not None and bounds[0] != bounds[1]


def _only_tick_on(history: History, day: int) -> TickRecord | None:
    """Return the record of a date's only tick, which is blank if it has not been handled."""
    bounds = _bounds_of(history, day)
    if bounds is None or bounds[0] != bounds[1]:
        return None
    stored = history.stored
    blank = tick_records.blank(stored.number, stored.definition.spec, bounds[0])
    return history.record_for(bounds[0]) or blank


def _bounds_of(history: History, day: int) -> tuple[int, int] | None:
    """Return the first and last times that the current schedule has on a date."""
    if day >= _LAST_DAY:
        return None
    timing = history.timeline.current
    after_ms = tick_records.start_of(day, timing.zone_name) - 1
    until_ms = tick_records.start_of(day + 1, timing.zone_name) - 1
    last_ms = timing.last_until(until_ms, after_ms)
    if last_ms is None:
        return None
    return timing.next_after(after_ms) or last_ms, last_ms


def _day_at(at_ms: int, time_zone: str) -> int:
    return tick_records.day_of(at_ms, time_zone or localtime.DEFAULT_ZONE)
