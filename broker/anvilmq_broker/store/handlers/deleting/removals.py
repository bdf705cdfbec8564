"""Deletes jobs on request."""

from collections.abc import Container, Sequence
from typing import Final

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs import lifecycle
from anvilmq_broker.domain.jobs.job import CLEANUP, Job, log_removal
from anvilmq_broker.domain.messages.jobs import DeletedJobs, DeleteJob
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.state import InterruptCause, State
from anvilmq_broker.store import protocol, schema, sql
from anvilmq_broker.store.handlers.changes import letters, pins, receipts, saving
from anvilmq_broker.store.handlers.deleting import removed_jobs
from anvilmq_broker.store.handlers.ticks import tick_outcomes
from anvilmq_broker.store.handlers.trees import subtrees
from anvilmq_broker.store.protocol import Applied, Effect
from anvilmq_broker.store.rows import job_rows, letter_rows, old_failure_rows
from anvilmq_broker.store.transaction import Transaction

_BULLMQ_HEADER: Final = "anvilmq-options"
"""The BullMQ layer gives this header to every job that has an option, such as a failure policy."""


def delete_job(tx: Transaction, command: DeleteJob) -> Applied:
    """Delete a job and all of its descendants atomically."""
    target = tx.load(command.ref)
    if target is None:
        missing = DeletedJobs(0)
        return Applied(
            missing if command.allow_missing else rejections.job_not_found(command.ref), []
        )
    if command.keep_for_parent and keep_for_parents(tx, [target]):
        return Applied(DeletedJobs(0), [])
    deleted = subtrees.load(tx, [target]).jobs
    if (rejection := check(deleted, command.allowed, force=command.force)) is not None:
        return Applied(rejection, [])
    effects = delete_on_request(tx, deleted) + protocol.administered("delete", deleted)
    return Applied(DeletedJobs(len(deleted)), effects)


def keep_for_parents(tx: Transaction, jobs: Sequence[Job]) -> set[int]:
    """Expire the children whose outcomes their parents may still read, and return their numbers.

    Retention deletes them once their parents no longer need them (rule 1.12).
    """
    children = {job.number: job for job in jobs if job.terminal and job.level > 1}
    kept = (
        {number for number, *_ in sql.outcomes_in_use(tx.db, list(children))} if children else set()
    )
    for number, queue_id in sql.expire_jobs(tx.db, sorted(kept)) if kept else []:
        if lifecycle.prune_at_ms(children[number]) is None:
            tx.count(queue_id, schema.own_counter(children[number].state), 1)
    return kept


def check(jobs: Sequence[Job], allowed: list[str] | None, *, force: bool) -> Rejection | None:
    """Return a rejection if any job is in an unauthorized queue, or needs `force` to be deleted."""
    active = (rejections.job_active(job) for job in jobs if job.token is not None)
    cleanups = (
        rejections.cleanup_pending(job)
        for job in jobs
        if job.graph_flags & CLEANUP and not job.terminal
    )
    return queue_scope.check(jobs, allowed) or (
        None if force else next(active, None) or next(cleanups, None)
    )


def find_blocked(
    trees: subtrees.Subtrees, allowed: list[str] | None, *, force: bool
) -> dict[int, Rejection]:
    """Return a rejection for each job that cannot be deleted, or has a descendant that cannot."""
    blocked: dict[int, Rejection] = {}
    for job in reversed(trees.jobs):
        if rejection := check([job], allowed, force=force) or blocked.get(job.number):
            blocked[job.number] = rejection
            if job.number in trees.parents:
                blocked[trees.parents[job.number]] = rejection
    return blocked


def delete_on_request(tx: Transaction, jobs: Sequence[Job]) -> list[Effect]:
    """Delete jobs for a user, and fail the parents that must not run without them (rule 5.7)."""
    return delete_all(tx, jobs, required_children(tx, jobs))


def required_children(tx: Transaction, jobs: Sequence[Job]) -> set[int]:
    """Return the numbers of those of the jobs whose removal would fail a parent."""
    # A graph applies its own rules to a removed step, and a caller gets an error from its call.
    children = [
        job.number
        for job in jobs
        if job.level > 1 and not (job.terminal or job.graph_flags or job.called)
    ]
    rows = sql.fail_parent_children(tx.db, children) if children else []
    # In BullMQ, a parent runs without a removed child, whatever that child's options are.
    return {
        number
        for number, headers in rows
        if _BULLMQ_HEADER not in (job_rows.unpack_strings(headers) or ())
    }


def delete_all(tx: Transaction, jobs: Sequence[Job], required: Container[int] = ()) -> list[Effect]:
    """Delete jobs in any state. The list must include all of their descendants.

    Their logs and checkpoints may not fit in one transaction, so pruning passes delete those.
    The parents of the jobs in `required` fail.
    """
    if not jobs:
        return []
    changes = saving.ChangeBuffer(tx, jobs)
    changes.detach({job.number: job for job in jobs}, required)
    effects = changes.write()
    unfinished = [job for job in jobs if not job.terminal]
    receipts.end_receipts(tx, unfinished)
    saving.note_finished_steps(tx, unfinished)
    if unfinished:
        letter_rows.reopen(tx.db, [job.number for job in unfinished])
    tick_outcomes.record_removals(tx, jobs)
    for job in jobs:
        effects += _release_resources(tx, job)
    removed_jobs.remember(
        tx, [job.number for job in jobs if job.custom_id or job.policy.keep_completed is not None]
    )
    pins.unpin_graphs(tx, [job.number for job in jobs if job.is_graph_root])
    numbers = [job.number for job in jobs]
    letters.add_before_deletion(tx, numbers)
    failed = [job.number for job in jobs if job.state is State.FAILED]
    old_failure_rows.forget(tx.db, tx.staged, failed)
    sql.discard_records(tx.db, numbers)
    for row in sql.remove_jobs(tx.db, numbers):
        pins.uncount(tx, *row)
    return effects


def _release_resources(tx: Transaction, job: Job) -> list[Effect]:
    """Log a job's deletion, release everything that it holds, and return the effects.

    The job gives up its lease, its deduplication ID and its place in the queue. If a durable
    handler called the job, that handler is woken later.
    """
    queue = tx.get_or_create_queue(job.queue)
    effects: list[Effect] = [protocol.Removed(job.number)]
    if job.token is not None:
        cause = InterruptCause.REMOVED
        effects.append(protocol.Interrupted(job.number, job.created_ms, job.token, cause))
        no_outcome = 0  # The metrics do not count the interrupted attempt.
        effects.append(
            protocol.Freed(
                job.queue, job.name, job.number, job.token, no_outcome, job.started_at_ms
            )
        )
        tx.staged.ended.add(job.token)
    log_removal(job, tx.log)
    if job.deduplication is not None and not job.terminal:
        tx.staged.ended_deduplicated.append(job)
    if job.called and not job.terminal:
        tx.staged.ended_calls.append(job.number)
    tx.mark_dequeued(queue, job)
    return effects
