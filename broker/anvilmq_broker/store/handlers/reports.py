"""Stores the progress and log lines of running attempts."""

from __future__ import annotations

from anvilmq_broker.domain import commands, events, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs import job
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.store.protocol import Applied
from anvilmq_broker.store.transaction import Transaction


def report(tx: Transaction, group: list[commands.Report]) -> list[Applied]:
    """Progress and log lines of running attempts."""
    return [Applied(_report_one(tx, command), []) for command in group]


def _report_one(tx: Transaction, command: commands.Report) -> commands.Done | Rejection:
    found = tx.load(command.lease)
    if found is None or found.token != command.lease.token:
        return rejections.lease_lost(command.lease, found)
    if command.progress_json is not None:
        tx.db.run("set_progress", found.number, command.progress_json)
        tx.log.add(
            events.Kind.PROGRESS, found.queue, found.name, found.state, found.state, found.number, found.created_ms,
            found.attempt, found.worker_id,
        )  # fmt: skip
    if command.lines:
        _append_lines(tx, found, command.lines)
    return commands.Done()


def _append_lines(tx: Transaction, found: job.Job, lines: list[commands.LogLine]) -> None:
    last = tx.db.scalar("last_log_line", found.number) or 0
    tx.db.run_rows(
        "insert_log_lines",
        [(last + place, line.at_ms, line.level, line.line) for place, line in enumerate(lines, 1)],
        found.number,
        found.attempt,
    )
    if (over := last + len(lines) - retention.LOG_LINES_KEPT) > 0:
        tx.db.run("trim_log", found.number, over)
