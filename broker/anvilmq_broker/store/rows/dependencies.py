"""Reads how schedulers depend on each other, for edits and plans (rule 6.23)."""

from collections.abc import Iterator, Sequence
from itertools import batched
from typing import Final

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.schedulers import UpsertScheduler
from anvilmq_broker.domain.messages.tick_history import Outcome, TickName
from anvilmq_broker.domain.schedules import inputs
from anvilmq_broker.domain.schedules.scheduler import Scheduler
from anvilmq_broker.domain.schedules.tick_records import TickRecord
from anvilmq_broker.domain.schedules.timeline import Timeline
from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.rows import definition_scopes, scheduler_rows, tick_inputs, tick_rows
from anvilmq_broker.store.rows.histories import History
from anvilmq_broker.store.rows.scheduler_rows import Stored
from anvilmq_broker.store.rows.tick_inputs import Inputs, MissingInput

MAX_DEPENDENTS: Final = 100
MAX_RELEASED: Final = 100
_SCHEDULERS_PER_READ: Final = 25
_MAX_EXAMINED: Final = 5_000
"""The number of inputs after which a plan stops looking for the ticks that it releases."""


def dependents(db: Database, name: str, allowed: list[str] | None) -> list[str]:
    """Return the first schedulers that run after this one, if the caller may access them."""
    names = [dependent for (dependent,) in sql.list_dependents(db, f" {name} ", MAX_DEPENDENTS)]
    return [one for one in names if definition_scopes.check_scheduler(db, one, allowed) is None]


def released_by(
    db: Database, name: str, records: Sequence[TickRecord], allowed: list[str] | None
) -> Iterator[TickName]:
    """Yield the waiting ticks of other schedulers that lack only these ticks of a scheduler."""

    def is_supplied(missing: MissingInput) -> bool:
        tick = missing.tick
        if tick is None or tick.scheduler != name:
            return False
        return any(record.tick_ms <= tick.at_ms <= record.end_ms for record in records)

    examined = 0
    for dependent in dependents(db, name, allowed) if records else ():
        stored = scheduler_rows.find(db, dependent)
        assert stored is not None
        history = History(db, stored)
        own_inputs = Inputs(history)
        for record in sorted(tick_rows.waiting(db, [stored.number]), key=lambda one: one.tick_ms):
            if examined + own_inputs.examined > _MAX_EXAMINED:
                return
            is_waiting = record.awaits_input and record.current_outcome is Outcome.UNFINISHED
            if is_waiting and all(map(is_supplied, own_inputs.missing(record.tick_ms))):
                yield tick_inputs.name_tick(history, record.tick_ms)
        examined += own_inputs.examined


def check_cycle(db: Database, command: UpsertScheduler) -> Rejection | None:
    """Reject a scheduler that would wait for itself, directly or through others."""
    seen = set[str]()
    for dependency in command.spec.after:
        names = {dependency.scheduler} - seen
        while names:
            if command.name in names:
                return _cycle(command.name, dependency.scheduler)
            seen |= names
            names = _inputs_of(db, names) - seen
    return None


def _inputs_of(db: Database, names: set[str]) -> set[str]:
    """Return the names of the schedulers that any of these runs after."""
    return {
        dependency.scheduler
        for page in batched(sorted(names), _SCHEDULERS_PER_READ, strict=False)
        for row in sql.get_schedulers(db, page)
        for dependency in scheduler_rows.to_stored(row).definition.spec.after
    }


def _cycle(name: str, other: str) -> Rejection:
    # The schedulers in between are not named, because they can be outside the caller's scope.
    cause = "itself" if other == name else f"{other}, which waits for {name}"
    message = f"{name} cannot run after {cause}; remove a dependency to break the cycle"
    return Rejection("DEPENDENCY_CYCLE", message, "scheduler.spec.after")


def describe_surprises(db: Database, definition: Scheduler, allowed: list[str] | None) -> list[str]:
    """Warn if the next tick would wait indefinitely, or for a tick later than itself."""
    tick_ms = definition.next_tick_ms
    if tick_ms is None or not definition.spec.after:
        return []
    # The definition may not be stored, so its past is left out.
    own = History(db, Stored(0, definition))
    own.timeline = Timeline(definition, ())
    warnings = []
    for dependency in definition.spec.after:
        name = dependency.scheduler
        stored = scheduler_rows.find(db, name)
        if stored is None or definition_scopes.check_scheduler(db, name, allowed):
            cause = f"scheduler {name}, which {tick_inputs.NOT_FOUND}"
            warnings.append(f"{definition.name} will wait for {cause}.")
            continue
        other = History(db, stored)
        times = tick_inputs.needed(own, tick_ms, dependency, other)
        if len(times) > inputs.MAX_TICKS:
            cause = tick_inputs.describe_excess(name)
            warnings.append(f"{definition.name} would wait for {cause}.")
        elif (last_ms := max(times, default=0)) > tick_ms:
            local = tick_inputs.name_tick(other, last_ms).local
            warnings.append(
                f"The next tick of {definition.name} will wait for the tick of {name} with the "
                f"same date, at {local}. To follow the one before it, give both the same "
                f"schedule, or {tick_inputs.ONLY_LATEST}."
            )
    return warnings
