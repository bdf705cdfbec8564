"""Stores the progress and log lines of running attempts."""

from __future__ import annotations

from anvilmq_broker.domain import commands, events, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.store.protocol import Applied
from anvilmq_broker.store.transaction import Transaction


def report(tx: Transaction, group: list[commands.Report]) -> list[Applied]:
    """Record each report whose lease is still valid."""
    return [Applied(_report_one(tx, command), []) for command in group]


def _report_one(tx: Transaction, command: commands.Report) -> commands.Done | Rejection:
    job = tx.load(command.lease)
    if job is None or job.token != command.lease.token:
        return rejections.lease_lost(command.lease, job)
    if command.progress_json is not None:
        tx.db.run("set_progress", job.number, command.progress_json)
        jobs = [job.number, job.created_ms, job.attempt]
        event = events.Run(events.Kind.PROGRESS, job.queue, job.name, job.state, job.state, jobs, job.worker_id)
        if len(command.progress_json) <= events.MAX_PROGRESS_CHARS:
            event.progress_json = command.progress_json
        tx.log.add_single(event)
    if command.lines:
        _append_lines(tx, job, command.lines)
    return commands.Done()


def _append_lines(tx: Transaction, job: Job, lines: list[commands.LogLine]) -> None:
    last = tx.db.scalar("last_log_line", job.number) or 0
    tx.db.run_rows(
        "insert_log_lines",
        [(last + offset, line.at_ms, line.level, line.line) for offset, line in enumerate(lines, 1)],
        job.number,
        job.attempt,
    )
    if (over := last + len(lines) - retention.LOG_LINES_KEPT) > 0:
        tx.db.run("trim_log", job.number, over)
