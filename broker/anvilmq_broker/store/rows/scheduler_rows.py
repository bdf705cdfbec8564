"""Rows of recurring definitions to values and back; the only place that knows the order of their columns."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from anvilmq_broker.domain import commands
from anvilmq_broker.domain.schedules import scheduler
from anvilmq_broker.domain.schedules.scheduler import Scheduler
from anvilmq_broker.store.db.protocol import Database, Row, Scalar

_encode = msgspec.msgpack.Encoder().encode
_decode_spec = msgspec.msgpack.Decoder(commands.SchedulerSpec).decode
decode_owner = msgspec.msgpack.Decoder(commands.Owner).decode
_UNREADABLE: Final = commands.SchedulerSpec()


class Stored(msgspec.Struct, frozen=True):
    """A definition with its number, which is never used again."""

    number: int
    it: Scheduler


def find(db: Database, name: str) -> Stored | None:
    """The definition of that name, as it stands in this transaction."""
    found = db.run("get_scheduler", name)
    return to_stored(found[0]) if found else None


def to_stored(row: Row) -> Stored:
    """From a row of `get_scheduler`. Content that this broker cannot read is empty, and stands with a problem."""
    (
        number, uid, name, suspended, anchor_ms, next_tick, last_tick, last_job_id, last_job_created_ms, run_count,
        skipped_count, missed_count, problem_reason, problem_message, created_ms, updated_ms, content_hash, owner,
        packed_spec, last_is_flow,
    ) = row  # fmt: skip
    reason, message, spec = problem_reason or "", problem_message or "", _UNREADABLE
    try:
        spec = _decode_spec(packed_spec)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        reason, message = "SCHEDULE_INVALID", f"what is stored cannot be read, send the definition again: {error}"
    it = Scheduler(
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
        last_run=None if last_job_id is None else commands.JobRef(last_job_id, last_job_created_ms),
        run_count=run_count,
        skipped_count=skipped_count,
        missed_count=missed_count,
        problem_reason=reason,
        problem_message=message,
        last_is_flow=bool(last_is_flow),
    )
    return Stored(number, it)


def insert(db: Database, it: Scheduler) -> Stored:
    """Write a new definition."""
    stored = Stored(db.scalar("insert_scheduler", it.uid, it.name, it.created_ms), it)
    _put_spec(db, stored)
    save_states(db, [stored])
    return stored


def save(db: Database, before: Stored, after: Scheduler) -> None:
    """Write what has changed."""
    stored = Stored(before.number, after)
    if (after.spec, after.content_hash, after.owner) != (before.it.spec, before.it.content_hash, before.it.owner):
        _put_spec(db, stored)
    save_states(db, [stored])


def save_states(db: Database, changed: Iterable[Stored]) -> None:
    """Write how far definitions have come."""
    if rows := [_state_row(stored.number, stored.it) for stored in changed]:
        db.run_rows("save_schedulers", rows)


def _put_spec(db: Database, stored: Stored) -> None:
    it, owner = stored.it, stored.it.owner
    whose = (owner.kind, owner.namespace, owner.name, _encode(owner)) if owner else (None, None, None, None)
    db.run("put_scheduler_spec", stored.number, it.name, it.content_hash, *whose, _encode(it.spec))


def _state_row(number: int, it: Scheduler) -> tuple[Scalar, ...]:
    return (
        number,
        int(it.suspended),
        it.anchor_ms,
        it.next_tick_ms,
        scheduler.due_ms(it),
        it.last_tick_ms,
        it.last_run.number if it.last_run else None,
        it.last_run.created_ms if it.last_run else None,
        it.run_count,
        it.skipped_count,
        it.missed_count,
        it.problem_reason or None,
        it.problem_message or None,
        it.updated_ms,
        it.spec.job.queue if it.spec.job else None,
        it.spec.flow.template if it.spec.flow else None,
        int(it.last_is_flow),
    )
