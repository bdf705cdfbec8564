"""Binds each run that someone starts outside a schedule to a tick, once (rule 6.18).

A run gets the tick that its time or its parameters name, or else the latest one. Its link is SAME
only if it has that tick's date and inputs. Do not widen that: the broker cannot see whether a
handler reads the date, so a wider match would leave ticks undone.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import cached_property
from typing import Final, NamedTuple

from anvilmq_broker.domain.flows import parameters, template
from anvilmq_broker.domain.flows.template import Template
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import RunSource
from anvilmq_broker.domain.messages.schedulers import TriggerScheduler
from anvilmq_broker.domain.messages.templates import RunTemplate
from anvilmq_broker.domain.messages.tick_history import Link, ManualKind, ManualRun, Outcome
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.schedules import localtime, named_times, tick_records, waiting
from anvilmq_broker.domain.schedules.named_times import NamedTime
from anvilmq_broker.domain.schedules.tick_records import DAY_MS, TickRecord
from anvilmq_broker.store.handlers.common import repeat_warnings, run_inputs
from anvilmq_broker.store.rows import definition_scopes, manual_rows, scheduler_rows, tick_rows
from anvilmq_broker.store.rows.histories import History
from anvilmq_broker.store.rows.scheduler_rows import Stored
from anvilmq_broker.store.transaction import Transaction

_MAX_COMPARED: Final = 1_000
"""The number of a template's schedulers whose parameters are compared with those of a run."""
_MAX_RECORDING: Final = 20
"""The number of histories in which one run appears."""
_MAX_AHEAD_MS: Final = 366 * DAY_MS
"""How far ahead a run with a given time can do the work of a tick."""


class _Match(NamedTuple):
    """A run's entry in a scheduler's history. `record` is the tick that it appears to be for."""

    stored: Stored
    kind: ManualKind
    at_ms: int
    record: TickRecord | None = None
    link: Link = Link.MAYBE

    @property
    def tick_ms(self) -> int:
        """The tick whose work the run may do, or 0. A tick that is done has no work left."""
        if self.record is None or self.record.outcome == Outcome.COMPLETED:
            return 0
        return self.record.tick_ms


class Plan(NamedTuple):
    """The entries that a new run gets in histories, and the warnings for its caller."""

    matches: Sequence[_Match] = ()
    warnings: tuple[str, ...] = ()
    delay_ms: int = 0

    def record(self, tx: Transaction, run: JobRef) -> None:
        """Record that the run has been created. Only the first match of each scheduler is kept."""
        for match in self.matches:
            entry = ManualRun(
                match.stored.number,
                run.number,
                run.created_ms,
                match.kind.value,
                match.at_ms,
                match.tick_ms,
                Outcome.UNFINISHED.value,
                finished_ms=0,
                link=match.link.value,
            )
            manual_rows.add(tx.db, entry, self.delay_ms)


def plan_trigger(tx: Transaction, history: History, change: TriggerScheduler | None = None) -> Plan:
    """Bind a run that has the scheduler's definition and the current time.

    `change` is the request if it gives the run other inputs. Such a run never has the link SAME.
    """
    stored = history.stored
    now_ms = tx.now_ms
    latest = _latest_record(history, now_ms)
    of_date = _find_tick(tx, stored, now_ms, stored.definition.spec.time_zone)
    match = _Match(stored, ManualKind.TRIGGER, now_ms, of_date or _latest_tick_at(history, now_ms))
    if change is not None:
        named = _named_tick(tx, history, change.data_json or change.parameters_json)
        match = match._replace(record=named or match.record)
    elif of_date is not None and not _has_other_time(tx, match, now_ms, now_ms):
        match = match._replace(link=Link.SAME)
    warnings = repeat_warnings.of_undone_tick(history, latest, now_ms) if latest else []
    # A tick that is done is of no concern once the schedule has passed another time.
    is_current = latest is not None and not history.timeline.bounds(latest.tick_ms, now_ms)
    if match.record is None and change is None:
        warnings += repeat_warnings.before_first_tick(history, now_ms)
    elif of_date is not None or match.tick_ms or is_current:
        warnings += _warnings(tx, match)
    is_held = tick_rows.has_held_ticks(tx.db, stored)
    delay_ms = waiting.delay_of_requested_run(
        stored.definition, now_ms, is_held=is_held, is_other_work=change is not None
    )
    return Plan([match], tuple(warnings), delay_ms)


def _named_tick(tx: Transaction, history: History, inputs_json: str) -> TickRecord | None:
    """Return the first tick whose date or time appears in a run's inputs."""
    stored = history.stored
    for named in named_times.find(inputs_json, tx.now_ms):
        at_ms = history.timeline.only_tick_on(named.day) if named.is_date else named.at_ms
        if at_ms is None:
            continue
        record = _find_tick(tx, stored, at_ms, stored.definition.spec.time_zone)
        if record is not None:
            return record
    return None


def plan_template_run(tx: Transaction, command: RunTemplate, definition: Template) -> Plan:
    """Bind a direct run to the ticks of the schedulers of its template.

    Applications can start many runs without a time, so such a run gets no warnings, and is recorded
    only if it may do the work of a past tick.
    """
    at_ms = command.run_time_ms or tx.now_ms
    repeated = _repeated_tick(tx, command, definition)
    if repeated is not None and repeated.tick_ms:
        return Plan([repeated], tuple(_warnings(tx, repeated, command.repeats)))
    matcher = _Matcher(tx, command, definition)
    matches: list[_Match] = []
    if not command.run_time_ms:
        for named in named_times.find(command.parameters_json, tx.now_ms):
            matches += matcher.by_named_time(named)
    matches += matcher.by_time(at_ms)
    del matches[_MAX_RECORDING:]
    if not command.run_time_ms:
        return Plan(matches)
    checked = matches
    if repeated is not None and repeated.record is not None and repeated.record.tick_ms == at_ms:
        checked = [repeated]  # Its parameters may have been edited, and then match no tick.
    warnings = [text for match in checked for text in _warnings(tx, match, command.repeats)]
    return Plan(matches, tuple(warnings))


def _has_other_time(tx: Transaction, match: _Match, run_ms: int, parameters_ms: int) -> bool:
    if not match.tick_ms:
        return False
    history = History(tx.db, match.stored)
    return run_inputs.has_other_time(history, match.tick_ms, run_ms, parameters_ms)


def _warnings(tx: Transaction, match: _Match, repeats: JobRef | None = None) -> list[str]:
    if match.record is None:
        return []
    history = History(tx.db, match.stored)
    repeated = repeats.number if repeats else None
    return repeat_warnings.of_new_run(history, match.record, tx.now_ms, repeated)


class _Matcher:
    """Compares a direct run with the ticks of its template's schedulers."""

    def __init__(self, tx: Transaction, command: RunTemplate, definition: Template) -> None:
        self._tx = tx
        self._command = command
        self._declared = definition.spec.parameters

    def by_time(self, at_ms: int) -> Iterator[_Match]:
        """Match the run by its own time."""
        tx = self._tx
        command = self._command
        except_outcome = 0 if command.run_time_ms else Outcome.COMPLETED.value
        rows = tx.db.run("schedulers_running_template", command.name, except_outcome, _MAX_COMPARED)
        schedulers = [scheduler_rows.to_stored(row) for row in rows]
        alike = [stored for stored in schedulers if self._is_given(_parameters_at(stored, at_ms))]
        ahead_ms = _MAX_AHEAD_MS if command.run_time_ms else 0
        kind = ManualKind.TEMPLATE if command.run_time_ms else ManualKind.PLAIN
        for stored in self._permitted(alike or schedulers):
            record = _find_tick(tx, stored, at_ms, command.time_zone, ahead_ms)
            if record is not None and (alike or self._has_parameters_of(stored, record)):
                is_rerun = command.repeats is not None and command.repeats == record.run
                match = _Match(stored, ManualKind.TEMPLATE if is_rerun else kind, at_ms, record)
                if match.tick_ms or command.run_time_ms:
                    yield self._linked(match, at_ms if alike else match.tick_ms)
            elif command.run_time_ms:
                if record is None and at_ms <= tx.now_ms:
                    record = _latest_tick_at(History(tx.db, stored), at_ms)
                is_done = record is not None and record.outcome == Outcome.COMPLETED
                yield _Match(stored, kind, at_ms, None if is_done else record)

    def by_named_time(self, named: NamedTime) -> Iterator[_Match]:
        """Match the run by a date or time that a scheduler would put in its parameters."""
        tx = self._tx
        margin = 0 if named.is_date else 1  # The local date of a time depends on the scheduler.
        days = (named.day - margin, named.day + margin)
        rows = tx.db.run("schedulers_undone_on_days", self._command.name, *days, _MAX_COMPARED)
        schedulers = [scheduler_rows.to_stored(row) for row in rows]
        alike = [stored for stored in schedulers if self._is_derived_from(stored, named)]
        for stored in self._permitted(alike):
            at_ms: int | None = named.at_ms
            if named.is_date:
                at_ms = History(tx.db, stored).timeline.only_tick_on(named.day)
            if at_ms is None:
                yield _Match(stored, ManualKind.TEMPLATE, tx.now_ms)
                continue
            record = _find_tick(tx, stored, at_ms, stored.definition.spec.time_zone)
            match = _Match(stored, ManualKind.TEMPLATE, at_ms, record)
            if match.tick_ms:
                yield self._linked(match, at_ms)

    def _linked(self, match: _Match, parameters_ms: int) -> _Match:
        """Link a run that has its tick's date and parameters, unless another time is an input."""
        run_ms = self._command.run_time_ms or self._tx.now_ms
        if match.kind is ManualKind.PLAIN or _has_other_time(
            self._tx, match, run_ms, parameters_ms
        ):
            return match
        kind = ManualKind.RERUN if self._command.repeats and match.tick_ms else match.kind
        return match._replace(kind=kind, link=Link.SAME)

    def _permitted(self, schedulers: list[Stored]) -> Iterator[Stored]:
        for stored in schedulers[:_MAX_RECORDING]:
            name = stored.definition.name
            if not definition_scopes.check_scheduler(self._tx.db, name, self._command.allowed):
                yield stored

    def _is_derived_from(self, stored: Stored, named: NamedTime) -> bool:
        """Return whether a scheduler gives the run's parameters at this time, but not always."""
        zone = localtime.DEFAULT_ZONE if named.is_date else None
        then = _parameters_at(stored, named.at_ms, zone)
        if not self._is_given(then):
            return False
        later = _parameters_at(stored, named.at_ms + 2 * DAY_MS)
        return later is not None and later != then

    def _has_parameters_of(self, stored: Stored, record: TickRecord) -> bool:
        return any(map(self._is_given, _parameters_of_tick(self._tx, stored, record)))

    def _is_given(self, parameters_json: str | None) -> bool:
        if parameters_json is None:
            return False
        expected = parameters.with_defaults(self._declared, parameters_json)
        return run_inputs.are_equal(expected, self._given)

    @cached_property
    def _given(self) -> dict[str, object]:
        return parameters.with_defaults(self._declared, self._command.parameters_json)


def _repeated_tick(tx: Transaction, command: RunTemplate, definition: Template) -> _Match | None:
    """Match a command with the tick of the run that it repeats, unless it is for another period.

    The repeated run may be a manual run too.
    """
    earlier = tx.load(command.repeats) if command.repeats else None
    if earlier is None or not queue_scope.allowed(earlier.queue, command.allowed):
        return None
    sources = tx.db.run("flow_source", earlier.number)
    if not sources:
        return None
    source = RunSource(*sources[0])
    ticks = [
        (name, run.scheduler_id, run.tick_ms)
        for name, run in manual_rows.of_jobs(tx.db, [earlier.number])
        if run.link == Link.SAME
    ]
    if (tick := tick_rows.of_jobs(tx.db, [earlier.number]).get(earlier.number)) is not None:
        ticks.append((earlier.scheduler, tick.record.scheduler_id, tick.record.tick_ms))
    matches = []
    for name, scheduler_id, tick_ms in ticks:
        stored = scheduler_rows.find(tx.db, name)
        if stored is None or stored.number != scheduler_id:
            continue
        if definition_scopes.check_scheduler(tx.db, name, command.allowed):
            continue
        if not run_inputs.keeps_period(source, command, definition, stored.definition.spec.flow):
            continue
        records = History(tx.db, stored).records_at([tick_ms])
        at_ms = source.run_time_ms
        matches += [_Match(stored, ManualKind.RERUN, at_ms, one, Link.SAME) for one in records]
    undone = [match for match in matches if match.tick_ms]
    return next(iter(undone or matches), None)


def _find_tick(
    tx: Transaction, stored: Stored, at_ms: int, zone: str, ahead_ms: int = 0
) -> TickRecord | None:
    """Return the tick that has a run's date and whose interval has its time.

    The tick can be up to `ahead_ms` in the future.
    """
    until_ms = tx.now_ms + ahead_ms
    if at_ms > until_ms + DAY_MS:
        return None
    history = History(tx.db, stored)
    day = tick_records.day_of(at_ms, zone)
    latest_ms = _recent_tick_ms(history, at_ms)
    # A run that is given only a date starts at midnight, and means that day's only tick.
    for tick_ms in (latest_ms, history.timeline.only_tick_on(day)):
        if tick_ms is None or tick_ms > until_ms:
            continue
        blank = tick_records.blank(stored.number, stored.definition.spec, tick_ms)
        record = history.record_for(tick_ms)
        if record is None and tick_ms > stored.definition.created_ms:
            record = blank  # It has yet to fire, or falls in a suspension that has not ended.
        if record is not None and day == (record.day or blank.day):
            return record
    return None


def _latest_record(history: History, at_ms: int) -> TickRecord | None:
    """Return a record of its own for the last recorded tick up to a time."""
    record = next(tick_rows.newest_first(history.db, history.stored.number, 0, at_ms + 1), None)
    part = record and tick_records.clip(record, record.tick_ms, at_ms)
    return part and tick_records.clip(part, part.end_ms, part.end_ms)


def _latest_tick_at(history: History, at_ms: int) -> TickRecord | None:
    """Like `_latest_record`, but also consider the ticks that get their records later."""
    record = _latest_record(history, at_ms)
    definition = history.stored.definition
    if definition.suspended:
        after_ms = definition.updated_ms
    elif definition.next_tick_ms is not None:
        after_ms = definition.next_tick_ms - 1
    else:
        return record
    later = history.timeline.bounds(max(after_ms, record.tick_ms if record else 0), at_ms)
    return tick_records.blank(history.stored.number, definition.spec, later[1]) if later else record


def _recent_tick_ms(history: History, at_ms: int) -> int | None:
    """Return the last tick in the two days up to a time."""
    scheduled = history.timeline.bounds(at_ms - 2 * DAY_MS, at_ms)
    latest_ms = scheduled[1] if scheduled else None
    after_ms = latest_ms or at_ms - 2 * DAY_MS
    # A tick that an edit moved into the past was never scheduled, and exists only as a record.
    later = tick_rows.newest_first(history.db, history.stored.number, after_ms + 1, at_ms + 1)
    record = next(later, None)
    if record is not None and record.tick_ms > after_ms and history.other_times(record.tick_ms):
        return record.tick_ms
    return latest_ms


def _parameters_at(stored: Stored, at_ms: int, zone: str | None = None) -> str | None:
    """Return the parameters that a scheduler gives to a run at this time, if they are valid."""
    spec = stored.definition.spec
    assert spec.flow is not None
    rendered = template.target_parameters(
        spec.flow, template.Run("", at_ms, zone or spec.time_zone)
    )
    return rendered if isinstance(rendered, str) else None


def _parameters_of_tick(tx: Transaction, stored: Stored, record: TickRecord) -> list[str | None]:
    """Return the parameters that a new run of a tick would get, and those that its run had."""
    rows = tx.db.run("flow_source", record.run_id) if record.run_id else []
    used = [RunSource(*row).parameters_json for row in rows]
    return [_parameters_at(stored, record.tick_ms), *used]
