"""Loads and saves the records of ticks, with their daily counts and the sizes of histories."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.tick_history import DayCounts, Outcome, TickSource, Waits
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.schedules import health, tick_records
from anvilmq_broker.domain.schedules.health import Severity
from anvilmq_broker.domain.schedules.tick_records import TickRecord
from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.rows import approval_rows
from anvilmq_broker.store.rows.scheduler_rows import Stored

Tick = tuple[int, int]
"""A scheduler's ID and the scheduled time."""

TOTALS: Final = 0
"""The scheduler ID under which `tick_histories` holds the sum of all other rows."""
COUNTED: Final = tuple(outcome for outcome in Outcome if outcome is not Outcome.UNKNOWN)
"""The outcomes that `tick_days` counts."""
_PAGE_SIZE: Final = 250


class TickOfRun(msgspec.Struct, frozen=True, gc=False):
    """The run that a job is part of, and the record of that run's tick."""

    root: int
    state: int
    finished_ms: int | None
    source: int
    started_ms: int
    record: TickRecord


def to_record(row: sql.TickRow) -> TickRecord:
    """Convert a row of TICK_COLUMNS."""
    # Every tick passes through here, and this many keywords would cost several times as much.
    return TickRecord(
        row.scheduler_id,
        row.tick_ms,
        row.fired_at,
        row.job_id,
        row.outcome,
        row.is_handled,
        row.open_runs,
        row.latest_id,
        row.latest_created_ms,
        row.latest_source,
        row.latest_started_ms,
        row.run_id,
        row.run_created_ms,
        row.run_source,
        row.run_started_ms,
        row.finished_ms,
        row.queue,
        row.step,
        row.message,
        row.completed_id,
        row.completed_ms,
        row.day,
        row.last_ms,
        row.timing,
        row.waits,
        row.is_restored,
        row.is_old,
        row.was_rejected,
        row.has_steps,
        row.returned_id,
        row.due_ms,
        row.cause,
    )


def _to_row(record: TickRecord) -> sql.PutTicksInput:
    return sql.PutTicksInput(
        scheduler_id=record.scheduler_id,
        tick_ms=record.tick_ms,
        fired_at=record.fired_at,
        job_id=record.job_id,
        outcome=record.outcome,
        is_handled=record.is_handled,
        open_runs=record.open_runs,
        latest_id=record.latest_id,
        latest_created_ms=record.latest_created_ms,
        latest_source=record.latest_source,
        latest_started_ms=record.latest_started_ms,
        run_id=record.run_id,
        run_created_ms=record.run_created_ms,
        run_source=record.run_source,
        run_started_ms=record.run_started_ms,
        finished_ms=record.finished_ms,
        queue=record.queue,
        step=record.step,
        message=record.message,
        completed_id=record.completed_id,
        completed_ms=record.completed_ms,
        day=record.day,
        last_ms=record.last_ms,
        timing=record.timing,
        waits=record.waits,
        is_restored=record.is_restored,
        is_old=record.is_old,
        was_rejected=record.was_rejected,
        has_steps=record.has_steps,
        returned_id=record.returned_id,
        due_ms=record.due_ms,
        cause=record.cause,
    )


def to_day_counts(row: sql.TickDayRow) -> DayCounts:
    """Convert a row of `tick_days`."""
    # A count is negative if a tick changed after its day had been pruned.
    return DayCounts(
        day=row.day,
        unfinished=max(row.unfinished, 0),
        completed=max(row.completed, 0),
        failed=max(row.failed, 0),
        cancelled=max(row.cancelled, 0),
        skipped=max(row.skipped, 0),
        missed=max(row.missed, 0),
        notable=max(row.notable, 0),
        lost=max(row.lost, 0),
    )


def covering(db: Database, ticks: list[Tick]) -> dict[Tick, TickRecord]:
    """Return the record of each of these ticks that has one. It may be a range."""
    records = {}
    for row in sql.covering_ticks(db, ticks) if ticks else []:
        records[row.scheduler_id, row.wanted_ms] = to_record(row)
    return records


def waiting(db: Database, scheduler_ids: Sequence[int]) -> list[TickRecord]:
    """Return the records of the ticks that wait for their regular runs, oldest first."""
    rows = sql.waiting_ticks(db, sorted(scheduler_ids)) if scheduler_ids else []
    return sorted((to_record(row) for row in rows), key=lambda record: record.tick_ms)


def has_held_ticks(db: Database, stored: Stored) -> bool:
    """Return whether any tick of a scheduler waits for its turn."""
    if stored.definition.first_waiting_ms is None:
        return False
    return any(Waits(record.waits).is_in_turn for record in waiting(db, [stored.number]))


def of_jobs(db: Database, numbers: Sequence[int]) -> dict[int, TickOfRun]:
    """Return the tick of each of these jobs that has one, by job number."""
    rows = sql.ticks_of_jobs(db, sorted(set(numbers))) if numbers else []
    return {
        row.number: TickOfRun(
            row.root,
            row.root_state,
            row.root_finished_at,
            row.root_source,
            row.root_started_ms,
            to_record(row),
        )
        for row in rows
    }


def rejected_runs(db: Database, roots: Sequence[int]) -> set[int]:
    """Return those of these flows in which someone has rejected an approval."""
    if not roots:
        return set()
    flows: dict[int, int] = dict(sql.cancelled_control_nodes(db, sorted(set(roots))))
    decisions = approval_rows.decisions(db, sorted(flows))
    return {flows[number] for number, decision in decisions.items() if not decision.approved}


def newest_first(db: Database, scheduler_id: int, from_ms: int, to_ms: int) -> Iterator[TickRecord]:
    """Yield the stored records that overlap the period from `from_ms` to just before `to_ms`."""
    while True:
        rows = sql.ticks_before(db, scheduler_id, to_ms, _PAGE_SIZE)
        for row in rows:
            record = to_record(row)
            if record.end_ms < from_ms:
                return
            yield record
            to_ms = record.tick_ms
        if len(rows) < _PAGE_SIZE:
            return


def add_run(db: Database, stored: Stored, tick_ms: int, run: JobRef, source: TickSource) -> None:
    """Record that a backfill or a repair has just created a run for a tick."""
    writer = TickWriter(db, run.created_ms)
    record = writer.isolate(stored, tick_ms)
    writer.save(record, tick_records.started(record, run, source, run.created_ms))
    writer.link((stored.number, tick_ms), run, source)
    writer.flush()


def resize(
    db: Database,
    *,
    records: Mapping[int, int] | None = None,
    days: Mapping[int, int] | None = None,
    kept_jobs: Mapping[int, int] | None = None,
) -> None:
    """Add to the numbers of old records, old days and kept jobs. Mappings are by scheduler ID."""
    changes = [Counter(change or {}) for change in (records, days, kept_jobs)]
    scheduler_ids = sorted({number for change in changes for number in change})
    if not scheduler_ids:
        return
    for change in changes:
        change[TOTALS] = change.total()
    by_records, by_days, by_jobs = changes
    rows = [
        (number, by_records[number], by_records[number] + by_days[number], by_jobs[number])
        for number in (TOTALS, *scheduler_ids)
    ]
    sql.resize_histories(db, rows)


class TickWriter:
    """Collects changes to records, and saves them with a fixed number of statements."""

    def __init__(self, db: Database, now_ms: int) -> None:
        self._db = db
        self._now_ms = now_ms
        self._first_day = now_ms // tick_records.DAY_MS - retention.TICK_DAYS_KEPT
        self._started: list[tuple[int, int, int, int]] = []
        self._started_days: list[tuple[int, int]] = []
        self._changed: dict[Tick, TickRecord] = {}
        self._deleted: list[Tick] = []
        self._links: dict[int, sql.PutTickRunsInput] = {}
        self._days: defaultdict[tuple[int, int], Counter[Outcome | Severity]] = defaultdict(Counter)
        self._old_records = Counter[int]()

    def add_started(self, stored: Stored, tick_ms: int, run: JobRef) -> None:
        """Record the schedule's own run for a tick that has no record. This is the usual case."""
        day = tick_records.day_of(tick_ms, stored.definition.spec.time_zone)
        self._started.append((stored.number, tick_ms, run.number, day))
        if day >= self._first_day:
            self._started_days.append((stored.number, day))

    def save(self, before: TickRecord, after: TickRecord) -> None:
        """Replace the record of a single tick. It becomes recent again."""
        self._count(before, -1)
        self._count(after, 1)
        if before.is_old:
            self._old_records[before.scheduler_id] -= 1
        self._put(after)

    def delete(self, record: TickRecord) -> None:
        """Delete the record of a tick that has had no run."""
        self._count(record, -1)
        self._changed.pop((record.scheduler_id, record.tick_ms), None)
        self.split(record, [])

    def link(self, tick: Tick, run: JobRef, source: TickSource, delay_ms: int = 0) -> None:
        """Record what has just started or retried a run. A punctual regular run needs no link."""
        scheduler_id, tick_ms = tick
        self._links[run.number] = sql.PutTickRunsInput(
            job_id=run.number,
            scheduler_id=scheduler_id,
            tick_ms=tick_ms,
            source=source.value,
            delay_ms=delay_ms,
        )

    def isolate(self, stored: Stored, tick_ms: int) -> TickRecord:
        """Return the record of a single tick for `save`, after splitting any range around it."""
        self.flush()
        tick = (stored.number, tick_ms)
        record = covering(self._db, [tick]).get(tick)
        if record is not None and record.timing is not None:
            single = tick_records.clip(record, tick_ms, tick_ms)
            earlier = tick_records.clip(record, record.tick_ms, tick_ms - 1)
            later = tick_records.clip(record, tick_ms + 1, record.end_ms)
            self.split(record, [part for part in (earlier, single, later) if part])
            record = replace(single, is_old=0) if single else None
        return record or tick_records.blank(stored.number, stored.definition.spec, tick_ms)

    def split(self, record: TickRecord, parts: Sequence[TickRecord]) -> None:
        """Replace a record with parts that have the same ticks and outcome."""
        self._deleted.append((record.scheduler_id, record.tick_ms))
        if record.is_old:
            self._old_records[record.scheduler_id] -= 1
        for part in parts:
            self._put(part)

    def add_ranges(self, ranges: Sequence[TickRecord]) -> None:
        """Save at most one range for each scheduler, leaving out the times that have a record."""
        periods = [(one.scheduler_id, one.tick_ms, one.end_ms) for one in ranges]
        existing = defaultdict[int, list[TickRecord]](list)
        for row in sql.ticks_within(self._db, periods) if periods else []:
            record = to_record(row)
            existing[record.scheduler_id].append(record)
        for period in ranges:
            first_ms = period.tick_ms
            for record in sorted(existing[period.scheduler_id], key=lambda one: one.tick_ms):
                self._add(tick_records.clip(period, first_ms, record.tick_ms - 1))
                first_ms = record.end_ms + 1
            self._add(tick_records.clip(period, first_ms, period.end_ms))
        self.flush()

    def flush(self) -> None:
        """Write the collected changes."""
        if self._deleted:
            sql.delete_ticks(self._db, self._deleted)
        if self._started:
            sql.insert_ticks(self._db, self._started, self._now_ms)
        if self._started_days:
            started = Counter(self._started_days).items()
            sql.count_started_ticks(self._db, [(*key, count) for key, count in started])
        if self._changed:
            sql.put_ticks(self._db, [_to_row(record) for record in self._changed.values()])
        if self._links:
            sql.put_tick_runs(self._db, list(self._links.values()), self._now_ms)
        days = [
            sql.CountTickDaysInput(
                scheduler_id=scheduler_id,
                day=day,
                unfinished=counts.get(Outcome.UNFINISHED, 0),
                completed=counts.get(Outcome.COMPLETED, 0),
                failed=counts.get(Outcome.FAILED, 0),
                cancelled=counts.get(Outcome.CANCELLED, 0),
                skipped=counts.get(Outcome.SKIPPED, 0),
                missed=counts.get(Outcome.MISSED, 0),
                notable=counts.get(Severity.NOTABLE, 0),
                lost=counts.get(Severity.LOST, 0),
            )
            for (scheduler_id, day), counts in self._days.items()
            if any(counts.values())
        ]
        if days:
            sql.count_tick_days(self._db, days)
        if self._old_records:
            resize(self._db, records=self._old_records)
        self._deleted = []
        self._started = []
        self._started_days = []
        self._changed.clear()
        self._links.clear()
        self._days.clear()
        self._old_records.clear()

    def _add(self, record: TickRecord | None) -> None:
        if record is not None:
            self._count(record, 1)
            self._put(record)

    def _put(self, record: TickRecord) -> None:
        recent = replace(record, fired_at=self._now_ms, is_old=0)
        self._changed[record.scheduler_id, record.tick_ms] = recent

    def _count(self, record: TickRecord, sign: int) -> None:
        outcome = record.current_outcome
        if outcome is not Outcome.UNKNOWN:
            severity = health.severity(record)
            for day, count in tick_records.counts_by_day(record, self._first_day):
                counts = self._days[record.scheduler_id, day]
                counts[outcome] += sign * count
                if severity is not Severity.ROUTINE:
                    counts[severity] += sign * count
