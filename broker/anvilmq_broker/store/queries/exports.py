"""Exports all stored data in a form that tests can compare between databases."""

from operator import itemgetter

import msgspec
from msgspec.structs import astuple

from anvilmq_broker.domain.messages.adding import AddedJobs
from anvilmq_broker.domain.messages.attempts import LogLine
from anvilmq_broker.domain.messages.queues import QueueControls
from anvilmq_broker.store import sql
from anvilmq_broker.store.cache import Cache
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.queries import event_queries, records
from anvilmq_broker.store.rows import job_rows, queue_rows, scheduler_rows, template_rows
from anvilmq_broker.store.rows.bookkeeping import Response

_ALL_SCHEDULERS = 1_000_000
_unpack_response = msgspec.msgpack.Decoder(AddedJobs).decode
Rows = list[tuple[object, ...]]


def export(cache: Cache, db: Database) -> dict[str, Rows]:
    """Return the rows of every table."""
    numbers = [number for (number,) in sql.export_jobs(db)]
    # The saved response to each producer's latest request. `cache.unfolded` holds newer responses
    # that are not in this table yet, so they override these rows below.
    responses = {
        producer_id: Response(seq, answer, used_at_ms)
        for producer_id, seq, answer, used_at_ms in sql.export_producers(db)
    }
    return {
        "jobs": _jobs(cache, db, numbers),
        "attempts": [_attempt(row) for row in sql.export_attempts(db)],
        "job_logs": [
            (number, line, *astuple(LogLine(at_ms, level, text, attempt)))
            for number, line, at_ms, level, attempt, text in sql.export_log_lines(db)
        ],
        "dead_letters": sorted(records.chains_of(db, numbers).items()),
        "waiting_letters": sql.export_waiting_letters(db),
        "checkpoints": sql.export_checkpoints(db),
        "receipts": sorted(_receipt(cache, row) for row in sql.export_receipts(db)),
        "dedup": sql.export_reservations(db),
        "producers": [
            (producer_id, response.seq, _unpack_response(response.answer), response.used_at_ms)
            for producer_id, response in sorted((responses | cache.unfolded.producers).items())
        ],
        "events": [row for commit in sql.export_events(db) for row in _events(*commit)],
        "edges": sql.export_edges(db),
        "groups": sql.export_groups(db),
        "queues": [
            (name, controls)
            for _, name, controls in queue_rows.load_all(db)
            if controls != QueueControls()
        ],
        "flows": sql.export_flows(db),
        "graph_steps": sql.export_graph_steps(db),
        "graph_dependencies": sql.export_graph_dependencies(db),
        "templates": [astuple(template_rows.to_template(row)) for row in sql.export_templates(db)],
        "template_uses": sql.export_template_uses(db),
        "template_revisions": sql.export_template_revisions(db),
        "slots": sql.export_slots(db),
        "engine": [(cache.now_ms, cache.next_number, cache.next_front, cache.next_event)],
        "schedulers": _schedulers(db),
        "removed_jobs": sql.export_removed_jobs(db),
        "discarded_jobs": sql.export_discarded_jobs(db),
        "old_failures": sql.export_old_failures(db),
        "pending_steps": sql.all_tasks(db),
        "restart_graces": sql.all_restart_graces(db),
        "ticks": sql.export_ticks(db),
        "manual_runs": sql.export_manual_runs(db),
        "past_timings": sql.export_past_timings(db),
        "tick_runs": sql.export_tick_runs(db),
        "tick_days": sql.export_tick_days(db),
        "tick_histories": sql.export_tick_histories(db),
        "kept_runs": sql.export_kept_runs(db),
        "run_records": sql.export_run_records(db),
        "triggers": sql.export_triggers(db),
    }


def _jobs(cache: Cache, db: Database, numbers: list[int]) -> Rows:
    """Return the exported row of each job, with its payload and result, in the order of
    `numbers`.
    """
    jobs = [
        job_rows.to_job(row, cache.queue_names.__getitem__) for row in sql.get_jobs(db, numbers)
    ]
    jobs_by_number = {job.number: job for job in jobs}
    bodies = records.bodies_of(db, numbers)
    return [astuple(jobs_by_number[number]) + astuple(bodies[number]) for number in numbers]


def _attempt(row: sql.ExportedAttemptRow) -> tuple[object, ...]:
    """Return the exported row of an attempt: its job's number, its decoded record, its lease token
    and its settlement.
    """
    record = job_rows.to_attempt(row)
    return (row.job_id, *astuple(record), row.token, row.settle_outcome, row.answer)


def _events(first: int, at_ms: int, body: bytes) -> Rows:
    """Flatten the events of one commit into rows, sorted by job. `first` is the number of its first
    event.

    Event order is guaranteed only within a job, so sorting makes equivalent commits compare equal.
    """
    rows: Rows = [
        (first, at_ms, number, created, attempt, *astuple(run)[:5], *astuple(run)[6:])
        for run in event_queries.unpack_runs(body)
        for number, created, attempt in zip(
            run.jobs[::3], run.jobs[1::3], run.jobs[2::3], strict=True
        )
    ]
    return sorted(rows, key=itemgetter(2))


def _schedulers(db: Database) -> Rows:
    schedulers = map(scheduler_rows.to_stored, sql.schedulers_after(db, "", _ALL_SCHEDULERS))
    rows: Rows = [(stored.number, *astuple(stored.definition)) for stored in schedulers]
    return sorted(rows, key=itemgetter(0))


def _receipt(cache: Cache, row: sql.ExportedReceiptRow) -> tuple[object, ...]:
    queue = cache.queue_names[row.queue_id]
    return astuple(job_rows.to_receipt(row, queue, row.content_hash or ""))
