"""Loads and saves schedulers."""

from collections.abc import Callable, Iterable, Sequence
from typing import Final

import msgspec

from anvilmq_broker.domain.messages.owners import Owner
from anvilmq_broker.domain.messages.repairs import Repair
from anvilmq_broker.domain.messages.schedulers import SchedulerSpec
from anvilmq_broker.domain.schedules import overdue, scheduler
from anvilmq_broker.domain.schedules.scheduler import Scheduler
from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.rows import job_rows

_encode = msgspec.msgpack.Encoder().encode
_decode_spec = msgspec.msgpack.Decoder(SchedulerSpec).decode
decode_owner = msgspec.msgpack.Decoder(Owner).decode
_UNREADABLE: Final = SchedulerSpec()


type OwnedRow = sql.OwnedSchedulerRow | sql.OwnedTemplateRow
type ListOwned = Callable[[Database, str, str, str, str, int], Sequence[OwnedRow]]
"""The statement `list_owned` or `list_owned_templates`."""


class Stored(msgspec.Struct, frozen=True):
    """A scheduler with its row ID. IDs are never reused."""

    number: int
    definition: Scheduler


def find(db: Database, name: str) -> Stored | None:
    """Return the scheduler with this name, if it exists."""
    rows = sql.get_scheduler(db, name)
    return to_stored(rows[0]) if rows else None


def to_stored(row: sql.SchedulerRow) -> Stored:
    """Convert a row of SCHEDULER_COLUMNS. An undecodable spec becomes that scheduler's problem."""
    reason, message, spec = row.problem_reason or "", row.problem_message or "", _UNREADABLE
    try:
        spec = _decode_spec(row.spec)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        reason, message = (
            "SCHEDULE_INVALID",
            f"the stored spec cannot be decoded ({error}): apply the scheduler again",
        )
    definition = Scheduler(
        uid=row.uid,
        name=row.name,
        spec=spec,
        content_hash=row.content_hash,
        created_ms=row.created_ms,
        updated_ms=row.updated_ms,
        anchor_ms=row.anchor_ms,
        owner=decode_owner(row.owner) if row.owner else None,
        suspended=bool(row.suspended),
        next_tick_ms=row.next_tick,
        last_tick_ms=row.last_tick,
        last_run=job_rows.to_ref(row.last_job_id, row.last_job_created_ms),
        run_count=row.run_count,
        skipped_count=row.skipped_count,
        missed_count=row.missed_count,
        problem_reason=reason,
        problem_message=message,
        last_is_flow=bool(row.last_is_flow),
        repair=decode_repair(row.repair),
        first_waiting_ms=row.first_waiting_ms,
    )
    return Stored(row.id, definition)


def decode_repair(encoded: str | None) -> Repair | None:
    """Decode the `repair` column."""
    return msgspec.json.decode(encoded, type=Repair) if encoded else None


def set_repair(db: Database, stored: Stored, repair: Repair) -> Stored:
    """Store a scheduler's repair, which the other functions do not save."""
    sql.set_repair(db, stored.number, msgspec.json.encode(repair).decode())
    return Stored(stored.number, msgspec.structs.replace(stored.definition, repair=repair))


def insert(db: Database, definition: Scheduler) -> Stored:
    """Insert a new scheduler."""
    stored = Stored(
        sql.insert_scheduler(db, definition.uid, definition.name, definition.created_ms),
        definition,
    )
    _put_spec(db, stored)
    save_states(db, [stored])
    return stored


def save(db: Database, before: Stored, after: Scheduler) -> None:
    """Save the scheduler's state, and its spec if that has changed."""
    stored = Stored(before.number, after)
    if (after.spec, after.content_hash, after.owner) != (
        before.definition.spec,
        before.definition.content_hash,
        before.definition.owner,
    ):
        _put_spec(db, stored)
    save_states(db, [stored])


def save_states(db: Database, changed: Iterable[Stored]) -> None:
    """Save the tick times and counters of several schedulers."""
    if rows := [_state_row(stored.number, stored.definition) for stored in changed]:
        sql.save_schedulers(db, rows)


def _put_spec(db: Database, stored: Stored) -> None:
    definition, owner = stored.definition, stored.definition.owner
    sql.put_scheduler_spec(
        db,
        scheduler_id=stored.number,
        name=definition.name,
        content_hash=definition.content_hash,
        owner_kind=owner.kind if owner else None,
        owner_namespace=owner.namespace if owner else None,
        owner_name=owner.name if owner else None,
        owner=_encode(owner) if owner else None,
        spec=_encode(definition.spec),
    )
    queue = definition.spec.job.queue if definition.spec.job else None
    template = definition.spec.flow.template if definition.spec.flow else None
    names = [dependency.scheduler for dependency in definition.spec.after]
    runs_after = f" {' '.join(names)} " if names else None
    sql.set_scheduler_target(db, stored.number, queue, template, runs_after)


def _state_row(number: int, definition: Scheduler) -> sql.SaveSchedulersInput:
    return sql.SaveSchedulersInput(
        id=number,
        suspended=int(definition.suspended),
        anchor_ms=definition.anchor_ms,
        next_tick=definition.next_tick_ms,
        due_ms=scheduler.due_ms(definition),
        last_tick=definition.last_tick_ms,
        last_job_id=definition.last_run.number if definition.last_run else None,
        last_job_created_ms=definition.last_run.created_ms if definition.last_run else None,
        run_count=definition.run_count,
        skipped_count=definition.skipped_count,
        missed_count=definition.missed_count,
        problem_reason=definition.problem_reason or None,
        problem_message=definition.problem_message or None,
        updated_ms=definition.updated_ms,
        last_is_flow=int(definition.last_is_flow),
        overdue_after_ms=overdue.allowance_ms(definition.spec),
        first_unfired=definition.first_unfired_ms,
    )
