"""Updates and promotes jobs."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from msgspec.structs import replace

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.jobs import editing, view
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.admin import EditedJob, PromoteJob, UpdateJob
from anvilmq_broker.domain.messages.common import Done
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.handlers.common import saving
from anvilmq_broker.store.handlers.durable import suspensions
from anvilmq_broker.store.protocol import Administered, Applied, Effect
from anvilmq_broker.store.queries import records
from anvilmq_broker.store.transaction import Transaction


def update_job(tx: Transaction, command: UpdateJob) -> Applied:
    """Change a job's payload, priority or due time."""
    db, job = tx.db, tx.load(command.ref)
    if job is None:
        return Applied(rejections.job_not_found(command.ref), [])
    if (rejection := editing.check(job, command, tx.now_ms)) is not None:
        return Applied(rejection, [])
    change = editing.update(job, command, tx.context, partial(_next_position, tx))
    db.run("set_priority_and_revision", job.number, change.job.priority, change.job.revision)
    if change.job.priority != job.priority:
        # The job may now be among the suspects that claims at its new priority skip.
        tx.staged.suspects_from = {}
    if command.data is not None:
        db.run("set_payload", job.number, command.data)
        tx.staged.bytes += len(command.data)
    if command.content_type is not None:
        db.run("set_content_type", job.number, command.content_type or None)
    effects = [*saving.save_all(tx, [change]), Administered(job.queue, "update", 1)]
    if command.delay_ms is not None or command.run_at_ms is not None:
        db.run("set_delay_start", job.number, 0 if command.delay_ms is None else tx.now_ms)
    body, attempts = records.body_of(db, job), records.attempts_of(db, job)
    queue = tx.get_or_create_queue(job.queue)
    reported = view.with_ordering_delay(change.job, tx.controls(queue).settings)
    record = view.full_record(reported, body, attempts, queue.rules, node=records.node_of(db, job))
    return Applied(EditedJob(record), effects)


def promote_job(tx: Transaction, command: PromoteJob) -> Applied:
    """Make a delayed job due now."""
    job = tx.load(command.ref)
    if job is None:
        return Applied(rejections.job_not_found(command.ref), [])
    state = view.effective_state(job.state, job.run_at_ms, tx.now_ms)
    if state is not State.DELAYED:
        reported = view.with_ordering_delay(job, tx.controls(tx.get_or_create_queue(job.queue)).settings)
        if view.reported_state(reported, tx.now_ms) is State.DELAYED:
            return Applied(rejections.in_ordering_delay(job), [])
        return Applied(rejections.job_state(replace(job, state=state), "delayed jobs"), [])
    if rejection := suspensions.end_sleeps(tx, [job]).get(job.number):
        return Applied(rejection, [])
    return Applied(Done(), [*promote_all(tx, [job]), Administered(job.queue, "promote", 1)])


def promote_all(tx: Transaction, jobs: Sequence[Job]) -> list[Effect]:
    """Queue delayed jobs in the given order."""
    next_position = partial(_next_position, tx)
    return saving.save_all(tx, [editing.promote(job, tx.now_ms, next_position) for job in jobs])


def _next_position(tx: Transaction) -> int:
    """Reserve a job number, because job numbers order the jobs that become ready in the same millisecond."""
    tx.staged.next_number += 1
    return tx.staged.next_number - 1
