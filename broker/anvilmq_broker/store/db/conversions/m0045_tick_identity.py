"""Converts the ticks and cursors that depended on the earlier rules for schedules.

It needs each scheduler's times and time zone, which SQL lacks.
"""

from typing import Any, Final

import msgspec

from anvilmq_broker.domain.schedules import tick_records, timeline, timings
from anvilmq_broker.domain.schedules.schedule import Schedule
from anvilmq_broker.store.db.conversions import paging
from anvilmq_broker.store.db.protocol import Database

_SCHEDULERS: Final = """SELECT s.id, c.spec, s.next_tick, s.last_tick, s.backlog, s.repair
    FROM schedulers AS s JOIN scheduler_specs AS c ON c.scheduler_id = s.id
    WHERE s.id > ? ORDER BY s.id LIMIT ?"""
_PAGE: Final = 500

_UNFINISHED: Final = 1
_COMPLETED: Final = 2
_SKIPPED: Final = 5
_UNKNOWN: Final = 7
_DAY_COLUMNS: Final = {
    1: "unfinished",
    2: "completed",
    3: "failed",
    4: "cancelled",
    5: "skipped",
    6: "missed",
}
_HELD: Final = 3
_OUTAGE: Final = 4
_REPAIR_FIELDS: Final = (1, 0, 0, 0, 0, None, 0, 0, "", "", 0, 0, 0, 0)
"""The defaults of a repair's fields between its five required ones and `delays_schedule`."""


class _Spec(msgspec.Struct, array_like=True):
    """The fields of a scheduler's spec. `Any` marks those that this step does not read."""

    cron: str = ""
    every_ms: int = 0
    offset_ms: int = 0
    time_zone: str = ""
    start_at_ms: Any = None
    end_at_ms: int = 0
    limit: Any = None
    jitter_ms: Any = None
    job: Any = None
    concurrency_policy: Any = None
    catch_up: Any = None
    max_catch_up_runs: Any = None
    starting_deadline_ms: Any = None
    suspended: Any = None
    description: Any = None
    flow: Any = None
    overdue_after_ms: Any = None
    latest_waits: Any = None
    calendar: list[Any] | None = None


class _Backlog(msgspec.Struct):
    """The waiting ticks up to schema 39, when a scheduler's cursor stayed at the first of them.

    Attributes:
        planned_until_ms: The time up to which each tick had joined the backlog or been missed.
        outage_until_ms: The last tick of an outage, or 0.
        is_displaced: Whether a repair had contributed to the delay.
        delay_ms: How long after its tick the latest run started, if it came from the backlog.
    """

    ticks: tuple[int, ...] = ()
    planned_until_ms: int = 0
    outage_until_ms: int = 0
    is_displaced: bool = False
    delay_ms: int | None = None


def convert(db: Database) -> None:
    for number, packed, next_ms, last_ms, backlog, repair in paging.rows(db, _SCHEDULERS, page=10):
        try:
            spec = msgspec.msgpack.decode(packed, type=_Spec)
        except msgspec.DecodeError, UnicodeDecodeError:
            spec = _Spec(cron="@manual")
        scheduler = _Scheduler(db, number, spec)
        scheduler.count_undated_ticks()
        if backlog is not None:
            scheduler.convert_backlog(_decode_backlog(backlog), last_ms, repair)
            next_ms = db.execute("SELECT next_tick FROM schedulers WHERE id = ?", number)[0][0]
        scheduler.skip_ticks_done_by_hand()
        if next_ms is not None:
            scheduler.pass_over_recorded_date(next_ms)
    db.execute("DROP INDEX ticks_uncounted")
    db.execute("ALTER TABLE schedulers DROP COLUMN backlog")
    db.execute("ALTER TABLE manual_runs DROP COLUMN link")


def _decode_backlog(stored: str) -> _Backlog:
    try:
        return msgspec.json.decode(stored, type=_Backlog)
    except msgspec.DecodeError:
        # The cursor is still at the first waiting tick, so the catch-up policy decides again.
        return _Backlog()


class _Scheduler:
    def __init__(self, db: Database, number: int, spec: _Spec) -> None:
        self._db = db
        self._number = number
        self._spec = spec
        fields = (spec.cron, spec.time_zone, spec.every_ms, spec.offset_ms, spec.calendar)
        self._timing: Schedule = timings.decode(msgspec.json.encode(fields).decode())

    def count_undated_ticks(self) -> None:
        """Give a date to each record from before schema 32, and add it to the daily counts."""
        select = """SELECT tick_ms, open_runs, outcome FROM ticks WHERE scheduler_id = ?
            AND day IS NULL AND timing IS NULL ORDER BY tick_ms LIMIT ?"""
        while rows := self._db.execute(select, self._number, _PAGE):
            for tick_ms, open_runs, outcome in rows:
                day = self._day_of(tick_ms)
                self._update(tick_ms, "day = ?", day)
                self._count(day, _UNFINISHED if open_runs else outcome, 1)

    def convert_backlog(self, backlog: _Backlog, last_ms: int | None, repair: str | None) -> None:
        """Move a backlog to the waiting list, and the cursor past it."""
        for tick_ms in backlog.ticks:
            self._add_waiting(tick_ms, _OUTAGE if tick_ms <= backlog.outage_until_ms else _HELD)
        if backlog.ticks:
            self._move_cursor_past(backlog.planned_until_ms)
        if backlog.delay_ms and last_ms is not None:
            self._db.execute(
                """INSERT INTO tick_runs (job_id, scheduler_id, tick_ms, source, started_ms, delay_ms)
                SELECT latest_id, scheduler_id, tick_ms, 1, latest_created_ms, CAST(? AS bigint)
                FROM ticks WHERE scheduler_id = ? AND tick_ms = ? AND latest_source = 1
                ON CONFLICT (job_id) DO UPDATE SET delay_ms = excluded.delay_ms""",
                backlog.delay_ms,
                self._number,
                last_ms,
            )
        if repair and backlog.is_displaced:
            stored = msgspec.json.decode(repair)
            fields = [*stored, *_REPAIR_FIELDS[len(stored) - 5 :]][:19]
            encoded = msgspec.json.encode([*fields, True]).decode()
            self._db.execute("UPDATE schedulers SET repair = ? WHERE id = ?", encoded, self._number)

    def skip_ticks_done_by_hand(self) -> None:
        """Skip the waiting ticks that a manual run had already replaced.

        Up to schema 44, a manual run with a tick's date and inputs (link 2) stopped that tick.
        """
        rows = self._db.execute(
            """SELECT t.tick_ms, t.day, t.open_runs, t.outcome, t.run_id FROM ticks AS t
            WHERE t.scheduler_id = ? AND t.waits > 1 AND t.waits >= 3 AND EXISTS (
                SELECT 1 FROM manual_runs AS m WHERE m.scheduler_id = t.scheduler_id
                AND m.tick_ms = t.tick_ms AND m.link = 2 AND m.outcome IN (1, 2)
            )""",
            self._number,
        )
        for tick_ms, day, open_runs, outcome, run_id in rows:
            self._update(tick_ms, "waits = 0, is_handled = 1")
            if run_id is None and outcome != _COMPLETED:
                outcome = _SKIPPED
                message = "a manual run was started for it"
                self._update(tick_ms, "outcome = 5, cause = 6, message = ?", message)
            if not open_runs and outcome != _COMPLETED:
                self._count(day, _UNFINISHED, -1)
                self._count(day, outcome, 1)

    def pass_over_recorded_date(self, next_ms: int) -> None:
        """Move the cursor on if an edit of the hour has made it point at a date that has run."""
        past = "SELECT timing FROM past_timings WHERE scheduler_id = ?"
        for (encoded,) in self._db.execute(past, self._number):
            other_ms = timeline.same_tick(next_ms, self._timing, timings.decode(encoded))
            if other_ms is not None and other_ms != next_ms and self._find(other_ms):
                self._move_cursor_past(next_ms)
                anchor = "UPDATE schedulers SET anchor_ms = ? WHERE id = ?"
                self._db.execute(anchor, next_ms, self._number)
                return

    def _add_waiting(self, tick_ms: int, waits: int) -> None:
        day = self._day_of(tick_ms)
        rows = self._find(tick_ms)
        if not rows:
            self._db.execute(
                "INSERT INTO ticks (scheduler_id, tick_ms, fired_at, is_handled, day) "
                "VALUES (?, ?, ?, 0, ?)",
                self._number,
                tick_ms,
                tick_ms,
                day,
            )
        is_handled, open_runs, outcome = rows[0] if rows else (0, 0, _UNKNOWN)
        if is_handled:
            return
        self._update(tick_ms, "waits = ?", waits)
        if not open_runs and outcome != _COMPLETED:
            self._count(day, outcome, -1)
            self._count(day, _UNFINISHED, 1)

    def _move_cursor_past(self, at_ms: int) -> None:
        next_ms = self._timing.next_after(at_ms)
        if next_ms is None or 0 < self._spec.end_at_ms < next_ms:
            end = "UPDATE schedulers SET next_tick = NULL, due_ms = NULL WHERE id = ?"
            self._db.execute(end, self._number)
            return
        update = "UPDATE schedulers SET next_tick = ? WHERE id = ?"
        self._db.execute(update, next_ms, self._number)

    def _find(self, tick_ms: int) -> list[Any]:
        select = "SELECT is_handled, open_runs, outcome FROM ticks WHERE scheduler_id = ? AND tick_ms = ?"
        return self._db.execute(select, self._number, tick_ms)

    def _update(self, tick_ms: int, assignments: str, *values: int | str) -> None:
        update = f"UPDATE ticks SET {assignments} WHERE scheduler_id = ? AND tick_ms = ?"  # noqa: S608
        self._db.execute(update, *values, self._number, tick_ms)

    def _count(self, day: int, outcome: int, change: int) -> None:
        """Change a day's count of an outcome. Failed, cancelled and missed ticks are notable."""
        if outcome == _UNKNOWN:
            return
        counts = [change if outcome == counted else 0 for counted in _DAY_COLUMNS]
        notable = change if _DAY_COLUMNS[outcome] in ("failed", "cancelled", "missed") else 0
        columns = [*_DAY_COLUMNS.values(), "notable"]
        sums = ", ".join(f"{name} = tick_days.{name} + excluded.{name}" for name in columns)
        self._db.execute(
            f"INSERT INTO tick_days (scheduler_id, day, {', '.join(columns)}) "  # noqa: S608
            f"VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?) ON CONFLICT (scheduler_id, day) DO UPDATE SET {sums}",
            self._number,
            day,
            *counts,
            notable,
        )

    def _day_of(self, tick_ms: int) -> int:
        return tick_records.day_of(tick_ms, self._spec.time_zone)
