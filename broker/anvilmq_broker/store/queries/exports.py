"""Exports all stored data in a form that tests can compare between databases."""

from __future__ import annotations

from operator import itemgetter
from typing import Any

import msgspec
from msgspec.structs import astuple

from anvilmq_broker.domain.messages.adding import AddedJobs
from anvilmq_broker.domain.messages.attempts import LogLine
from anvilmq_broker.domain.messages.queues import QueueControls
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
    numbers = [number for (number,) in db.run("export_jobs")]
    # The saved response to each producer's latest request. `cache.unfolded` holds newer responses
    # that are not in this table yet, so they override these rows below.
    responses = {producer_id: Response(*rest) for producer_id, *rest in db.run("export_producers")}
    return {
        "jobs": _jobs(cache, db, numbers),
        "attempts": [_attempt(*row) for row in db.run("export_attempts")],
        "job_logs": [
            (number, line, *astuple(LogLine(at_ms, level, text, attempt)))
            for number, line, at_ms, level, attempt, text in db.run("export_log_lines")
        ],
        "dead_letters": sorted(records.chains_of(db, numbers).items()),
        "waiting_letters": db.run("export_waiting_letters"),
        "checkpoints": db.run("export_checkpoints"),
        "receipts": sorted(_receipt(cache, *row) for row in db.run("export_receipts")),
        "dedup": db.run("export_reservations"),
        "producers": [
            (producer_id, response.seq, _unpack_response(response.answer), response.used_at_ms)
            for producer_id, response in sorted((responses | cache.unfolded.producers).items())
        ],
        "events": [row for commit in db.run("export_events") for row in _events(*commit)],
        "edges": db.run("export_edges"),
        "groups": db.run("export_groups"),
        "queues": [
            (name, controls)
            for _, name, controls in queue_rows.load_all(db)
            if controls != QueueControls()
        ],
        "flows": db.run("export_flows"),
        "graph_steps": db.run("export_graph_steps"),
        "graph_dependencies": db.run("export_graph_dependencies"),
        "templates": [
            astuple(template_rows.to_template(row)) for row in db.run("export_templates")
        ],
        "template_uses": db.run("export_template_uses"),
        "template_revisions": db.run("export_template_revisions"),
        "slots": db.run("export_slots"),
        "engine": [(cache.now_ms, cache.next_number, cache.next_front, cache.next_event)],
        "schedulers": _schedulers(db),
        "removed_jobs": db.run("export_removed_jobs"),
        "discarded_jobs": db.run("export_discarded_jobs"),
        "old_failures": db.run("export_old_failures"),
        "pending_steps": db.run("all_tasks"),
        "restart_graces": db.run("all_restart_graces"),
        "ticks": db.run("export_ticks"),
        "manual_runs": db.run("export_manual_runs"),
        "past_timings": db.run("export_past_timings"),
        "tick_runs": db.run("export_tick_runs"),
        "tick_days": db.run("export_tick_days"),
        "tick_histories": db.run("export_tick_histories"),
        "kept_runs": db.run("export_kept_runs"),
        "run_records": db.run("export_run_records"),
        "triggers": db.run("export_triggers"),
    }


def _jobs(cache: Cache, db: Database, numbers: list[int]) -> Rows:
    """Return the exported row of each job, with its payload and result, in the order of
    `numbers`.
    """
    jobs = [
        job_rows.to_job(row, cache.queue_names.__getitem__)
        for row in db.run_each("get_jobs", numbers)
    ]
    jobs_by_number = {job.number: job for job in jobs}
    bodies = records.bodies_of(db, numbers)
    return [astuple(jobs_by_number[number]) + astuple(bodies[number]) for number in numbers]


def _attempt(number: int, *rest: Any) -> tuple[object, ...]:
    """Return the exported row of an attempt: its job's number, its decoded record, its lease token
    and its settlement.
    """
    *row, token, settle_outcome, settled_state = rest
    return (
        number,
        *astuple(job_rows.to_attempt(row)),
        token,
        settle_outcome,
        settled_state,
    )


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
    schedulers = map(scheduler_rows.to_stored, db.run("schedulers_after", "", _ALL_SCHEDULERS))
    rows: Rows = [(stored.number, *astuple(stored.definition)) for stored in schedulers]
    return sorted(rows, key=itemgetter(0))


def _receipt(cache: Cache, queue_id: int, name: str, key: str, *rest: Any) -> tuple[object, ...]:
    *row, content_hash = rest
    return astuple(
        job_rows.to_receipt(row, cache.queue_names[queue_id], name, key, content_hash or "")
    )
