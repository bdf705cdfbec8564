"""Create, update and suspend schedulers, and convert them to query results (rules 6.5 and 6.7)."""

from collections.abc import Callable
from typing import Final

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.schedulers import (
    SchedulerRecord,
    SchedulerSpec,
    UpsertScheduler,
)
from anvilmq_broker.domain.ownership import check_upsert, is_left_behind, is_stale
from anvilmq_broker.domain.schedules import first_weeks, mistakes, scheduler
from anvilmq_broker.domain.schedules.scheduler import Scheduler
from anvilmq_broker.domain.state import UpsertOutcome

DRY_RUN_UID: Final = "dry-run"


class Upserted(msgspec.Struct, frozen=True):
    """The result of an upsert. If nothing needs to be written, `after` is the same object as the
    stored scheduler.
    """

    outcome: UpsertOutcome
    after: Scheduler


def upsert(
    stored: Scheduler | None, command: UpsertScheduler, new_uid: Callable[[], str], now_ms: int
) -> Upserted | Rejection:
    """Create or update a scheduler idempotently (rule 6.7). `new_uid` is called only if one is
    actually created.
    """
    if command.reject_mistakes:
        mistake = mistakes.check(command.spec, stored.spec if stored else None)
        if mistake is not None:
            return mistake
    if stored is None:
        uid = DRY_RUN_UID if command.dry_run else new_uid()
        return Upserted(UpsertOutcome.CREATED, _create(command, uid, now_ms))
    rejection = check_upsert(
        "scheduler", stored.name, stored.owner, command.owner, adopt=command.adopt
    )
    if rejection is not None:
        return rejection
    if is_stale(stored.owner, command.owner):
        return Upserted(UpsertOutcome.STALE_GENERATION, stored)
    command = replace(command, spec=first_weeks.with_stored_weeks(command.spec, stored.spec))
    suspended = stored.suspended if command.spec.suspended is None else command.spec.suspended
    after = stored if command.owner == stored.owner else replace(stored, owner=command.owner)
    if (_without_suspension(command.spec), suspended) != (stored.spec, stored.suspended):
        return Upserted(
            UpsertOutcome.UPDATED,
            scheduler.edited(after, _without_suspension(command.spec), suspended, now_ms),
        )
    if stored.next_tick_ms is None and stored.problem_reason:
        # The cause of the problem, such as a missing time zone, may have been fixed.
        recovered = scheduler.edited(after, _without_suspension(command.spec), suspended, now_ms)
        if recovered.next_tick_ms is not None:
            return Upserted(UpsertOutcome.UPDATED, recovered)
    return Upserted(
        UpsertOutcome.UPDATED if stored.owner is None and after.owner else UpsertOutcome.UNCHANGED,
        after,
    )


def suspend(stored: Scheduler, suspended: bool, now_ms: int) -> Scheduler | Rejection:
    """Suspend or resume a scheduler, returning `stored` if nothing changes. Resuming restarts it
    from now.
    """
    if stored.owner is not None and not is_left_behind(stored.owner):
        return rejections.owned_by_crd(
            stored.name, stored.owner, "suspend" if suspended else "resume"
        )
    if stored.suspended == suspended:
        return stored
    return scheduler.edited(stored, stored.spec, suspended, now_ms)


def reanchored(stored: Scheduler, now_ms: int) -> Scheduler:
    """Restart the schedule after a large backward clock step, if that makes the next tick earlier
    (rule 6.4).
    """
    after = scheduler.anchored(stored, now_ms)
    if after.next_tick_ms is None:
        return stored
    if stored.next_tick_ms is not None and stored.next_tick_ms <= after.next_tick_ms:
        return stored
    return after


def record(stored: Scheduler, last_state: int) -> SchedulerRecord:
    """Convert a scheduler to its query result. `last_state` is 0 if the last run was removed."""
    return SchedulerRecord(
        name=stored.name,
        spec=replace(stored.spec, suspended=stored.suspended),
        owner=stored.owner,
        uid=stored.uid,
        content_hash=stored.content_hash,
        next_tick_at_ms=stored.first_unfired_ms or 0,
        last_tick_at_ms=stored.last_tick_ms or 0,
        last_run=stored.last_run,
        last_state=last_state,
        run_count=stored.run_count,
        skipped_count=stored.skipped_count,
        missed_count=stored.missed_count,
        problem_reason=stored.problem_reason,
        problem_message=stored.problem_message,
        created_at_ms=stored.created_ms,
        updated_at_ms=stored.updated_ms,
        last_is_flow=stored.last_is_flow,
    )


def _create(command: UpsertScheduler, uid: str, now_ms: int) -> Scheduler:
    suspended = bool(command.spec.suspended)
    created = Scheduler(
        uid=uid,
        name=command.name,
        spec=_without_suspension(command.spec),
        content_hash=scheduler.content_hash(command.spec, suspended),
        created_ms=now_ms,
        updated_ms=now_ms,
        anchor_ms=now_ms,
        owner=command.owner,
        suspended=suspended,
    )
    return scheduler.anchored(created, now_ms)


def _without_suspension(spec: SchedulerSpec) -> SchedulerSpec:
    """Clear the suspended flag. It is stored outside the spec so that edits preserve it."""
    return replace(spec, suspended=None)
