"""Stores the progress and log lines of jobs."""

from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain import events, rejections
from anvilmq_broker.domain.flows import cleanup, graph
from anvilmq_broker.domain.jobs import checkpoints
from anvilmq_broker.domain.jobs.job import CLEANING, Job
from anvilmq_broker.domain.messages.attempts import LogLine, Report, Reported
from anvilmq_broker.domain.messages.common import Done, JobRef
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.store import sql
from anvilmq_broker.store.handlers.changes import saving
from anvilmq_broker.store.protocol import Applied, Effect, Expires, InputUnread
from anvilmq_broker.store.rows import checkpoint_rows, graph_rows
from anvilmq_broker.store.transaction import Transaction

_MAX_NAMES: Final = 10


def report(tx: Transaction, group: list[Report]) -> list[Applied]:
    """Record each report whose lease is still valid, or that needs no lease."""
    jobs = {
        (job.number, job.created_ms): job
        for job in tx.load_many(sorted({one.lease.number for one in group}))
    }
    logged = sorted({one.lease.number for one in group if one.lines or one.keep_lines is not None})
    last_lines: dict[int, int] = dict(sql.last_log_lines(tx.db, logged)) if logged else {}
    return [
        _report_one(tx, one, jobs.get((one.lease.number, one.lease.created_ms)), last_lines)
        for one in group
    ]


def log_unread_input(tx: Transaction, numbers: list[int]) -> list[Effect]:
    """Name the signals and messages that these completed jobs never read (rule 10.14)."""
    receivers = [number for (number,) in sql.jobs_with_input(tx.db, numbers)]
    stored = checkpoint_rows.load(tx.db, receivers, steps=False)
    unread = {
        number: names
        for number, entries in stored.items()
        # A wait that lost a race has no turn, and has not read its signal.
        if (
            names := checkpoints.unread(
                [old for old in entries if old.kind in checkpoints.INBOX or old.details.turn]
            )
        )
    }
    last_lines: dict[int, int] = dict(sql.last_log_lines(tx.db, list(unread))) if unread else {}
    effects: list[Effect] = []
    for job in tx.load_many(sorted(unread)):
        names = unread[job.number]
        listed = ", ".join(map(repr, names[:_MAX_NAMES])) + ", ..." * (len(names) > _MAX_NAMES)
        text = f"the job completed without reading these signals or messages: {listed}"
        _append_lines(tx, job, [LogLine(tx.now_ms, "warning", text)], last_lines[job.number])
        effects.append(InputUnread(job.queue, job.ref, listed))
    return effects


def warn_in_flow(tx: Transaction, step: Job, text: str) -> None:
    """Add a warning to the logs of a step and of its flow's root."""
    assert step.flow is not None
    jobs = tx.load_many([step.flow.number, step.number])
    last_lines: dict[int, int] = dict(sql.last_log_lines(tx.db, [job.number for job in jobs]))
    for job in jobs:
        _append_lines(tx, job, [LogLine(tx.now_ms, "warning", text)], last_lines[job.number])
        _trim_log(tx, job, last_lines[job.number] + 1, None)


def _report_one(
    tx: Transaction, command: Report, job: Job | None, last_lines: dict[int, int]
) -> Applied:
    lease, effects = command.lease, list[Effect]()
    if job is None and not lease.token:
        return Applied(rejections.job_not_found(JobRef(lease.number, lease.created_ms)), [])
    if job is None or lease.token not in ("", job.token):
        return Applied(rejections.lease_lost(lease, job), [])
    if command.progress_json is not None:
        sql.set_progress(tx.db, job.number, command.progress_json)
        jobs = [job.number, job.created_ms, job.attempt]
        event = events.EventSeries(
            events.Kind.PROGRESS, job.queue, job.name, job.state, job.state, jobs, job.worker_id
        )
        if len(command.progress_json) <= events.MAX_PROGRESS_CHARS:
            event.progress_json = command.progress_json
        tx.log.add_single(event)
    if command.blocked is not None:
        reason, message = command.blocked
        if reason:
            sql.set_blocked(tx.db, job.number, job.token, reason, message, tx.now_ms)
        else:
            sql.clear_blocked(tx.db, job.number)
        if reason == cleanup.DEFERRED and job.flow is not None:
            effects = _restart_cleanup_limits(tx, job)
    if not command.lines and command.keep_lines is None:
        return Applied(Done(), effects)
    if command.lines:
        _append_lines(tx, job, command.lines, last_lines[job.number])
    last = last_lines[job.number] = last_lines[job.number] + len(command.lines)
    _trim_log(tx, job, last, command.keep_lines)
    return Applied(
        Reported(sql.count_log_lines(tx.db, job.number)) if command.count_lines else Done(),
        effects,
    )


def _restart_cleanup_limits(tx: Transaction, step: Job) -> list[Effect]:
    """Give each graph above a step that is cleaning up its whole time limit again (rule 9.11)."""
    ancestors, level = set[int](), {step.number}
    while (
        level := {edge.parent_id for edge in sql.ancestor_edges(tx.db, sorted(level))} - ancestors
    ):
        ancestors |= level
    cleaning = [
        job
        for job in tx.load_many(sorted(ancestors))
        if job.graph_flags & CLEANING and not job.terminal
    ]
    effects: list[Effect] = []
    for job in cleaning:
        for node in graph_rows.definitions(tx.db, [job.number]).values():
            deadline_ms = tx.now_ms + graph.step_of(node).cleanup_limit_ms
            saving.save_without_events(tx, [(job, replace(job, expires_at_ms=deadline_ms))])
            effects.append(Expires(job.number, deadline_ms))
    return effects


def _trim_log(tx: Transaction, job: Job, last: int, keep_lines: int | None) -> None:
    """Keep the requested number of lines, or else both ends of the log. A failure's cause is often
    at its start.
    """
    if keep_lines is not None:
        if last > keep_lines:
            sql.trim_log(tx.db, job.number, 0, last - keep_lines)
        return
    if last > retention.LOG_LINES_KEPT:
        marker = retention.FIRST_LOG_LINES_KEPT + 1
        up_to = marker + last - retention.LOG_LINES_KEPT
        sql.trim_log(tx.db, job.number, marker, up_to)
        sql.replace_log_line(
            tx.db,
            job.number,
            marker,
            f"[at least {up_to - marker + 1:,} lines were omitted]",
        )


def _append_lines(tx: Transaction, job: Job, lines: list[LogLine], last: int) -> None:
    sql.insert_log_lines(
        tx.db,
        [
            (last + offset, line.at_ms, line.level, line.line)
            for offset, line in enumerate(lines, 1)
        ],
        job.number,
        job.attempt,
    )
