"""Reads the event log in bounded pages (rule 1.13)."""

from typing import Final

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain.event_filters import may_match
from anvilmq_broker.domain.events import EventSeries, Kind
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.events import (
    EventFilter,
    EventPage,
    EventRecord,
    Position,
    ReadEvents,
    SeekEvents,
)
from anvilmq_broker.store import sql
from anvilmq_broker.store.cache import Cache
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.rows import job_rows

MAX_SCANNED: Final = 1_000
"""Maximum number of events to examine per page, whether or not they match."""
MAX_PAYLOAD_BYTES: Final = 512 << 10
"""A page ends once its results, progress values and errors reach this size."""

unpack_runs: Final = msgspec.msgpack.Decoder(list[EventSeries]).decode


def seek(cache: Cache, db: Database, query: SeekEvents) -> EventPage:
    """Return the position at which a watch starts."""
    if query.after is not None:
        return _find_gap(cache, db, query.after) or EventPage([], query.after)
    return EventPage(
        [], _position_before(cache, db, sql.first_event_after(db, 0) if query.oldest else None)
    )


def read(cache: Cache, db: Database, query: ReadEvents) -> EventPage:
    """Return the next page of events. At the end of the log, this runs no statements."""
    if query.after.number == cache.next_event - 1:
        return EventPage([], query.after)
    if (gap := _find_gap(cache, db, query.after)) is not None:
        return gap
    candidates, position = _scan(db, query.after, query.filter)
    _add_links(db, candidates)
    flow, scheduler = query.filter.flow, query.filter.scheduler
    records, size = [], 0
    for record in candidates:
        if flow and record.details.flow != flow:
            continue
        if scheduler and record.details.scheduler != scheduler:
            continue
        if query.include_payload:
            _add_payload(db, record)
        records.append(record)
        size += len(record.result or b"") + len(record.details.progress_json)
        if record.details.error:
            size += sum(map(len, record.details.error))
        if size >= MAX_PAYLOAD_BYTES:
            return EventPage(records, record.position)
    return EventPage(records, position)


def _find_gap(cache: Cache, db: Database, after: Position) -> EventPage | None:
    """Return a page that reports missing events after the position, or None if no events are
    missing.
    """
    at_ms, last = _commit_of(db, after.number)
    if after.number >= cache.next_event or at_ms not in (0, after.at_ms):
        # The position is from before a restore or from another database, so only its time is
        # meaningful.
        first = sql.first_event_since(db, after.at_ms)
    elif after.number < last:
        return None
    else:
        first = sql.first_event_after(db, after.number) or cache.next_event
        if first == after.number + 1:
            return None
    return EventPage([], _position_before(cache, db, first), gap=True)


def _commit_of(db: Database, number: int) -> tuple[int, int]:
    """Return the time and last event number of the commit that contains an event, or zeros if it is
    not stored.
    """
    for first, at_ms, count in sql.commit_at_event(db, number):
        if number < first + count:
            return at_ms, first + count - 1
    return 0, 0


def _position_before(cache: Cache, db: Database, number: int | None) -> Position:
    """Return the position before an event, or the end of the log if `number` is None."""
    previous = (number or cache.next_event) - 1
    at_ms, _ = _commit_of(db, previous)
    return Position(previous, at_ms)


def _scan(db: Database, after: Position, wanted: EventFilter) -> tuple[list[EventRecord], Position]:
    """Return the next events that match by queue, kind and job, and where the scan stopped.

    The log has one row per commit. To save space, a row packs consecutive events that differ only
    in their job into one `EventSeries`, which is unrelated to the run of a flow.
    """
    records: list[EventRecord] = []
    position = after
    lowest = after.number + 1
    highest = after.number + MAX_SCANNED
    for commit_start, at_ms, body in sql.commits_between(db, lowest, highest):
        if commit_start > position.number + 1:
            # After the clock is changed, pruning by age can leave a hole in the log. The next page
            # reports it as a gap.
            break
        run_start = commit_start
        for run in unpack_runs(body):
            can_match = may_match(run, wanted)
            job_values = run.jobs  # A flat list with three values per event.
            # Each record below uses `run` as its details, and must not include the other events'
            # jobs.
            run.jobs = []
            run_end = run_start + len(job_values) // 3
            if can_match:
                for number in range(max(run_start, lowest), min(run_end, highest + 1)):
                    offset = (number - run_start) * 3
                    job_number, created_ms, attempt = job_values[offset : offset + 3]
                    job = JobRef(job_number, created_ms) if job_number else None
                    matches_job = wanted.job is None or wanted.job == job
                    if matches_job and (not wanted.jobs or job in wanted.jobs):
                        records.append(EventRecord(Position(number, at_ms), job, attempt, run))
            run_start = run_end
        position = Position(min(run_start - 1, highest), at_ms)
    return records, position


def _add_links(db: Database, records: list[EventRecord]) -> None:
    """Fill in each event's custom job ID, scheduler, tick, group and flow from its job's row.

    For a job that has been deleted, only the custom ID may still be available.
    """
    numbers = list({record.job.number for record in records if record.job})
    if not numbers:
        return
    links = {row.id: row for row in sql.links_of_jobs(db, numbers)}
    removed_custom_ids: dict[int, str] = dict(sql.removed_custom_ids(db, numbers))
    if not links and not removed_custom_ids:
        return
    for record in records:
        if record.job is None:
            continue
        record.custom_id = removed_custom_ids.get(record.job.number, "")
        if record.job.number in links:
            link = links[record.job.number]
            record.custom_id = link.custom_id or record.custom_id
            record.details = replace(
                record.details,
                scheduler=link.scheduler or "",
                tick_ms=link.tick_ms or 0,
                group_id=link.group_id or "",
                flow=job_rows.to_ref(link.flow_id, link.flow_created_ms),
            )


def _add_payload(db: Database, record: EventRecord) -> None:
    """Add the job's result to a COMPLETED event, or its latest progress to a PROGRESS event."""
    details = record.details
    job = record.job
    if not job:
        return
    if details.kind == Kind.COMPLETED:
        # Look the result up by completion time too. The job may have been retried since this event,
        # and a later result must not be attached to it.
        completed_ms = record.position.at_ms
        rows = sql.result_of_completion(db, job.number, completed_ms)
        if not rows:
            rows = sql.removed_result(db, job.number, completed_ms)  # The job may be deleted.
        for content_type, data in rows:  # There is at most one row.
            record.result = data or b""
            record.result_content_type = content_type or ""
    elif details.kind == Kind.PROGRESS and not details.progress_json:
        progress_json = sql.get_progress(db, job.number) or ""
        record.details = replace(details, progress_json=progress_json)
