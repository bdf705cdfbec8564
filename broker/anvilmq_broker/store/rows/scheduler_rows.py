"""Loads and saves schedulers."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.owners import Owner
from anvilmq_broker.domain.messages.repairs import Repair
from anvilmq_broker.domain.messages.schedulers import SchedulerSpec
from anvilmq_broker.domain.schedules import overdue, scheduler
from anvilmq_broker.domain.schedules.scheduler import Scheduler
from anvilmq_broker.store.db.protocol import Database, Row, Scalar

_encode = msgspec.msgpack.Encoder().encode
_decode_spec = msgspec.msgpack.Decoder(SchedulerSpec).decode
decode_owner = msgspec.msgpack.Decoder(Owner).decode
_UNREADABLE: Final = SchedulerSpec()


class Stored(msgspec.Struct, frozen=True):
    """A scheduler with its row ID. IDs are never reused."""

    number: int
    definition: Scheduler


def find(db: Database, name: str) -> Stored | None:
    """Return the scheduler with this name, if it exists."""
    rows = db.run("get_scheduler", name)
    return to_stored(rows[0]) if rows else None


def to_stored(row: Row) -> Stored:
    """Convert a row of SCHEDULER_COLUMNS. An undecodable spec becomes that scheduler's problem."""
    (
        number, uid, name, suspended, anchor_ms, next_tick, last_tick, last_job_id, last_job_created_ms, run_count,
        skipped_count, missed_count, problem_reason, problem_message, created_ms, updated_ms, content_hash, owner,
        packed_spec, last_is_flow, repair, first_waiting_ms,
    ) = row  # fmt: skip
    reason, message, spec = problem_reason or "", problem_message or "", _UNREADABLE
    try:
        spec = _decode_spec(packed_spec)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        reason, message = (
            "SCHEDULE_INVALID",
            f"the stored spec cannot be decoded ({error}): apply the scheduler again",
        )
    definition = Scheduler(
        uid=uid,
        name=name,
        spec=spec,
        content_hash=content_hash,
        created_ms=created_ms,
        updated_ms=updated_ms,
        anchor_ms=anchor_ms,
        owner=decode_owner(owner) if owner else None,
        suspended=bool(suspended),
        next_tick_ms=next_tick,
        last_tick_ms=last_tick,
        last_run=None if last_job_id is None else JobRef(last_job_id, last_job_created_ms),
        run_count=run_count,
        skipped_count=skipped_count,
        missed_count=missed_count,
        problem_reason=reason,
        problem_message=message,
        last_is_flow=bool(last_is_flow),
        repair=decode_repair(repair),
        first_waiting_ms=first_waiting_ms,
    )
    return Stored(number, definition)


def decode_repair(encoded: str | None) -> Repair | None:
    """Decode the `repair` column."""
    return msgspec.json.decode(encoded, type=Repair) if encoded else None


def set_repair(db: Database, stored: Stored, repair: Repair) -> Stored:
    """Store a scheduler's repair, which the other functions do not save."""
    db.run("set_repair", stored.number, msgspec.json.encode(repair).decode())
    return Stored(stored.number, msgspec.structs.replace(stored.definition, repair=repair))


def insert(db: Database, definition: Scheduler) -> Stored:
    """Insert a new scheduler."""
    stored = Stored(
        db.scalar("insert_scheduler", definition.uid, definition.name, definition.created_ms),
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
        db.run_rows("save_schedulers", rows)


def _put_spec(db: Database, stored: Stored) -> None:
    definition, owner = stored.definition, stored.definition.owner
    owner_columns = (
        (owner.kind, owner.namespace, owner.name, _encode(owner))
        if owner
        else (None, None, None, None)
    )
    db.run(
        "put_scheduler_spec",
        stored.number,
        definition.name,
        definition.content_hash,
        *owner_columns,
        _encode(definition.spec),
    )
    queue = definition.spec.job.queue if definition.spec.job else None
    template = definition.spec.flow.template if definition.spec.flow else None
    names = [dependency.scheduler for dependency in definition.spec.after]
    runs_after = f" {' '.join(names)} " if names else None
    db.run("set_scheduler_target", stored.number, queue, template, runs_after)


def _state_row(number: int, definition: Scheduler) -> tuple[Scalar, ...]:
    return (
        number,
        int(definition.suspended),
        definition.anchor_ms,
        definition.next_tick_ms,
        scheduler.due_ms(definition),
        definition.last_tick_ms,
        definition.last_run.number if definition.last_run else None,
        definition.last_run.created_ms if definition.last_run else None,
        definition.run_count,
        definition.skipped_count,
        definition.missed_count,
        definition.problem_reason or None,
        definition.problem_message or None,
        definition.updated_ms,
        int(definition.last_is_flow),
        overdue.allowance_ms(definition.spec),
        definition.first_unfired_ms,
    )
