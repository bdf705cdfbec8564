"""Records the runs that people start outside a schedule (rule 6.18).

The broker never reads a run's data or parameters to find its date. A record only says that the run
may have done the work of earlier ticks.
"""

from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.templates import RunTemplate
from anvilmq_broker.domain.messages.tick_history import ManualKind, ManualRun, Outcome
from anvilmq_broker.domain.schedules import tick_records, waiting
from anvilmq_broker.domain.schedules.tick_records import TickRecord
from anvilmq_broker.store import sql
from anvilmq_broker.store.rows import definition_scopes, manual_rows, tick_rows
from anvilmq_broker.store.rows.histories import History
from anvilmq_broker.store.transaction import Transaction

_MAX_RECORDING: Final = 20
"""The number of histories in which one run appears."""
_NOT_A_TICK: Final = (
    "This run does not count for a tick of scheduler {name}. To do a tick's work, use "
    "`anvilmq schedule backfill {name}` instead."
)


def record_trigger(tx: Transaction, history: History, run: JobRef, *, is_plain: bool) -> None:
    """Record Run now. With the scheduler's own inputs, it concerns only the tick before it."""
    stored = history.stored
    kind = ManualKind.TRIGGER if is_plain else ManualKind.OTHER_INPUTS
    entry = _new_entry(stored.number, run, kind, tx.now_ms)
    latest = latest_tick(history, tx.now_ms) if is_plain else None
    if latest is not None and latest.outcome != Outcome.COMPLETED:
        entry = replace(entry, tick_ms=latest.tick_ms)
    is_held = tick_rows.has_held_ticks(tx.db, stored)
    delay_ms = waiting.delay_of_requested_run(
        stored.definition, tx.now_ms, is_held=is_held, is_other_work=not is_plain
    )
    manual_rows.add(tx.db, entry, delay_ms)


def record_template_run(tx: Transaction, command: RunTemplate, run: JobRef) -> None:
    """Record a direct run for each scheduler of its template that has a tick that is not done."""
    if command.repeats:
        kind = ManualKind.RERUN
    elif command.run_time_ms:
        kind = ManualKind.TEMPLATE
    else:
        kind = ManualKind.PLAIN
    for number, name in sql.schedulers_with_undone_ticks(tx.db, command.name, _MAX_RECORDING):
        if definition_scopes.check_scheduler(tx.db, name, command.allowed) is None:
            entry = _new_entry(number, run, kind, command.run_time_ms or tx.now_ms)
            manual_rows.add(tx.db, entry, delay_ms=0)


def template_run_warnings(tx: Transaction, command: RunTemplate) -> tuple[str, ...]:
    """Recommend a backfill if a direct run has a given time, and its template has a scheduler."""
    if not command.run_time_ms or command.repeats:
        return ()
    for (name,) in sql.names_of_template_schedulers(tx.db, command.name, _MAX_RECORDING):
        if definition_scopes.check_scheduler(tx.db, name, command.allowed) is None:
            return (_NOT_A_TICK.format(name=name),)
    return ()


def _new_entry(scheduler_id: int, run: JobRef, kind: ManualKind, at_ms: int) -> ManualRun:
    return ManualRun(
        scheduler_id,
        run.number,
        run.created_ms,
        kind.value,
        at_ms,
        tick_ms=0,
        outcome=Outcome.UNFINISHED.value,
        finished_ms=0,
    )


def latest_tick(history: History, at_ms: int) -> TickRecord | None:
    """Return the last tick up to a time, even if it gets its record later."""
    whole = next(tick_rows.newest_first(history.db, history.stored.number, 0, at_ms + 1), None)
    part = whole and tick_records.clip(whole, whole.tick_ms, at_ms)
    record = part and tick_records.clip(part, part.end_ms, part.end_ms)
    definition = history.stored.definition
    if definition.suspended:
        after_ms = definition.updated_ms
    elif definition.next_tick_ms is not None:
        after_ms = definition.next_tick_ms - 1
    else:
        return record
    later = history.timeline.bounds(max(after_ms, record.tick_ms if record else 0), at_ms)
    if later is None:
        return record
    # After an edit of the hour, that date may have its record at another time.
    blank = tick_records.blank(history.stored.number, definition.spec, later[1])
    return history.record_for(later[1]) or blank
