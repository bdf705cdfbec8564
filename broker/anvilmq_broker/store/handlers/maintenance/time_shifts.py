"""Shifts the times in stored rows, a page at a time, after the wall clock has been set far back.

Shifting a row twice would end its delay early, so each page stores its position with its changes.
No command may run between two pages, because a statement cannot tell new times from unshifted ones.
"""

from collections.abc import Callable, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain.messages.checkpoints import Kind
from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database, Row
from anvilmq_broker.store.rows import checkpoint_rows

_PAGE_SIZE: Final = 2_000


class Shift(msgspec.Struct, frozen=True):
    """A step of the clock, and the progress in applying it. It is stored by field name.

    Attributes:
        was_ms: The time of the last commit before the step.
        phase: The number of finished phases.
        after: The key of the current phase's last shifted row.
    """

    was_ms: int
    now_ms: int
    back_ms: int
    phase: int = 0
    after: tuple[int | str, ...] | None = None

    @property
    def is_finished(self) -> bool:
        return self.phase == len(_PHASES)


def load(db: Database) -> Shift | None:
    stored = sql.get_time_shift(db)
    return msgspec.json.decode(stored, type=Shift) if stored else None


def save(db: Database, shift: Shift) -> None:
    sql.set_time_shift(db, msgspec.json.encode(shift).decode())


def advance(db: Database, shift: Shift) -> Shift:
    """Shift the next page of rows, and return the new position."""
    phase = _PHASES[shift.phase]
    keys = phase.find(db, *(shift.after or phase.before_first), shift.now_ms, _PAGE_SIZE)
    if keys:
        phase.apply(db, keys, shift)
    if len(keys) < _PAGE_SIZE:
        return replace(shift, phase=shift.phase + 1, after=None)
    return replace(shift, after=tuple(keys[-1]))


def _shift_deadlines(db: Database, keys: Sequence[Row], shift: Shift) -> None:
    numbers = [number for (number,) in keys]
    sql.rewind_ready_jobs(db, numbers, shift.was_ms, shift.now_ms)
    sql.rewind_waiting_jobs(db, numbers, shift.now_ms)
    sql.rewind_delays(db, numbers, shift.back_ms, shift.now_ms)
    sql.rewind_order_keys(db, numbers, shift.now_ms)
    sql.rewind_expiries(db, numbers, shift.back_ms, shift.now_ms)


def _shift_waits(db: Database, keys: Sequence[Row], shift: Shift) -> None:
    """Shift the waits, except for the dates of sleeps. A handler that wakes before its date
    suspends again.
    """
    numbers = sorted({number for (number,) in keys})
    shifted = sql.rewind_waits(db, numbers, shift.back_ms, shift.now_ms)
    sleeps = [(number, Kind.SLEEP, name) for number, kind, name in shifted if kind == Kind.SLEEP]
    if not sleeps:
        return
    dated = [
        (number, replace(sleep, due_at_ms=sleep.due_at_ms + shift.back_ms))
        for (number, _, _), sleep in checkpoint_rows.find(db, sleeps).items()
        if sleep.details.dated
    ]
    checkpoint_rows.put(db, dated)


def _shift_with(
    statement: Callable[[Database, Sequence[Row], int, int], None],
) -> Callable[[Database, Sequence[Row], Shift], object]:
    return lambda db, keys, shift: statement(db, keys, shift.back_ms, shift.now_ms)


class _Phase(msgspec.Struct, frozen=True):
    """The statement that lists the keys of one kind of row, and the change to those rows."""

    find: Callable[..., Sequence[Row]]
    before_first: tuple[int | str, ...]
    apply: Callable[[Database, Sequence[Row], Shift], object]


_PHASES: Final = (
    _Phase(sql.future_deadlines, (0,), _shift_deadlines),
    _Phase(sql.future_groups, (0, ""), _shift_with(sql.rewind_groups)),
    _Phase(sql.future_waits, (0,), _shift_waits),
    _Phase(sql.future_receipts, (0, "", ""), _shift_with(sql.rewind_receipts)),
    _Phase(sql.future_reservations, (0, ""), _shift_with(sql.rewind_reservations)),
    # Finish times come last, because expiries and receipts are selected by them.
    _Phase(sql.future_finish_times, (0,), _shift_with(sql.rewind_finish_times)),
)
