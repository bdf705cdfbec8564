"""Sends dead letters back to the queues in which they failed (rule 1.22)."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.jobs.view import Body
from anvilmq_broker.domain.messages.adding import AddedJobs, AddJobs, NewJob
from anvilmq_broker.domain.messages.admin import BulkBatch, RedriveJob, RedrivenJob, UpdateJob
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.domain.messages.jobs import DeleteJob, RetriedJob, RetryJob
from anvilmq_broker.domain.queues import dead_letters, queue_scope
from anvilmq_broker.domain.queues.dead_letters import Chain, FailedJob
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.handlers.adding import adds, new_nodes
from anvilmq_broker.store.handlers.adding.job_writer import JobWriter
from anvilmq_broker.store.handlers.common import removals, repeated_ticks
from anvilmq_broker.store.handlers.managing import (
    bulk_selection,
    edits,
    retried_ticks,
    retries,
    retry_plans,
)
from anvilmq_broker.store.protocol import BLOCKED, Applied, Effect, administered
from anvilmq_broker.store.queries import records
from anvilmq_broker.store.transaction import Transaction


def redrive_job(tx: Transaction, command: RedriveJob, *, in_bulk: bool = False) -> Applied:
    """Return one follow-up job to its queue, or change nothing."""
    if tx.staged.deferred.inserts:
        # The jobs that a bulk add has yet to insert may have reserved the custom ID or the group.
        return Applied(BLOCKED, [])
    letter = tx.load(command.ref)
    if letter is None:
        return Applied(rejections.job_not_found(command.ref), [])
    chain = records.chains_of(tx.db, [letter.number]).get(letter.number)
    if chain is None:
        return Applied(
            rejections.cannot_redrive(
                letter, "is not a follow-up job; retry the failed job instead"
            ),
            [],
        )
    result = tx.undo_if_rejected(
        partial(_redrive, tx, letter, chain, command.allowed, in_bulk=in_bulk)
    )
    return Applied(result, []) if isinstance(result, Rejection) else result


def skipped_failures(
    tx: Transaction, command: BulkBatch, letters: list[int]
) -> tuple[dict[int, JobRef], dict[int, JobRef]]:
    """Find the dead letters that a bulk redrive must skip. `letters` are their job numbers.

    Returns:
        Two mappings from a letter's number to the failed job that it reports. The first has the
        failures that were already handled, for example by a durable handler that caught them. Only
        a dry run fills it, because a real run checks each letter in `redrive_job`. The second has
        the jobs that may have undone their work, and is filled only with `skip_compensated`.
    """
    needs_check = command.skip_compensated or command.dry_run
    if not needs_check or not letters:
        return {}, {}
    refs = _failed_refs(tx, letters)
    failed_jobs = tx.load_many(sorted({ref.number for ref in refs.values() if ref}))
    allowed = command.filter.allowed
    accessible = [job for job in failed_jobs if queue_scope.allowed(job.queue, allowed)]
    unhandled = bulk_selection.without_handled(tx, accessible)
    resumable = bulk_selection.without_compensated(tx, command, unhandled)

    def letters_of_excluded_jobs(before: list[Job], after: list[Job]) -> dict[int, JobRef]:
        excluded = {job.ref for job in before} - {job.ref for job in after}
        return {number: ref for number in letters if (ref := refs[number]) and ref in excluded}

    handled = letters_of_excluded_jobs(accessible, unhandled) if command.dry_run else {}
    compensated = letters_of_excluded_jobs(unhandled, resumable)
    return handled, compensated


def superseded_letters(tx: Transaction, letters: list[int], allowed: list[str] | None) -> set[int]:
    """Return the dead letters whose failed jobs belong to a tick that has completed since."""
    refs = _failed_refs(tx, letters) if letters else {}
    failed_jobs = tx.load_many(sorted({ref.number for ref in refs.values() if ref}))
    accessible = [job for job in failed_jobs if queue_scope.allowed(job.queue, allowed)]
    current = {job.ref for job in retried_ticks.without_superseded(tx, accessible)}
    superseded = {job.ref for job in accessible} - current
    stored = {job.ref for job in failed_jobs}
    of_removed = [number for number, ref in refs.items() if ref not in stored]
    chains = records.chains_of(tx.db, of_removed) if of_removed else {}
    for chain in chains.values():
        if chain and _removed_job_is_superseded(tx, chain[-1], allowed):
            superseded.add(chain[-1].ref)
    return {number for number, ref in refs.items() if ref in superseded}


def _removed_job_is_superseded(
    tx: Transaction, failed: FailedJob, allowed: list[str] | None
) -> bool:
    if failed.tick is None or not queue_scope.allowed(failed.options.queue, allowed):
        return False
    return repeated_ticks.has_completed_since(tx, failed.tick)


def _failed_refs(tx: Transaction, letters: list[int]) -> dict[int, JobRef | None]:
    """Map each dead letter's job number to the failed job that it reports, or None if unknown."""
    refs: dict[int, JobRef | None] = {}
    # A chain lists the failures that led to a letter, with the latest last.
    for number, chain in records.chains_of(tx.db, letters).items():
        if chain:
            refs[number] = chain[-1].ref
        else:
            # Without a chain, only the letter's headers can identify the failed job.
            body = records.bodies_of(tx.db, [number])[number]
            refs[number] = dead_letters.failed_ref(body, chain)
    return refs


def _redrive(
    tx: Transaction, letter: Job, chain: Chain, allowed: list[str] | None, *, in_bulk: bool
) -> Applied | Rejection:
    body = records.bodies_of(tx.db, [letter.number])[letter.number]
    deleted, effects = removals.delete_job(tx, DeleteJob(letter.ref, allowed=allowed))
    if isinstance(deleted, Rejection):
        return deleted
    failed_ref = dead_letters.failed_ref(body, chain)
    outcome: RedrivenJob | Rejection | None
    if failed_ref and (failed := tx.load(failed_ref)):
        if in_bulk and not bulk_selection.without_handled(tx, [failed]):
            return bulk_selection.HANDLED
        outcome = queue_scope.check([failed], allowed)
        if outcome is None and in_bulk:
            outcome = _check_approvals(tx, failed, allowed)
        if outcome is None:
            outcome = _retry(tx, failed, letter, body, allowed, effects)
    elif chain and not chain[-1].in_flow:
        outcome = queue_scope.check_queues([chain[-1].options.queue], allowed) or _add(
            tx, body, chain, effects
        )
    else:
        problem = "follows a job that has been removed and cannot be restored; add a new job or flow with its payload"
        return rejections.cannot_redrive(letter, problem)
    return (
        outcome
        if isinstance(outcome, Rejection)
        else Applied(outcome, effects + administered("redrive", [letter]))
    )


def _check_approvals(tx: Transaction, failed: Job, allowed: list[str] | None) -> Rejection | None:
    """Reject a redrive by filter that would reopen a rejected approval."""
    if failed.flow is None or failed.state not in (State.FAILED, State.CANCELLED):
        return None
    plan = retry_plans.for_job(tx, RetryJob(failed.ref, allowed=allowed))
    checked = retry_plans.keep_rejections(tx, plan)
    return checked if isinstance(checked, Rejection) else None


def _retry(
    tx: Transaction,
    failed: Job,
    letter: Job,
    body: Body,
    allowed: list[str] | None,
    effects: list[Effect],
) -> RedrivenJob | Rejection:
    """Retry the failed job itself, so that it keeps its ID, its place in a flow and its saved
    steps.

    `letter` is the dead letter that reports the failure, and `body` is its payload. If a user has
    edited the letter, the failed job gets that payload first. This appends to `effects`.
    """
    if failed.state not in (State.FAILED, State.CANCELLED):
        # Someone has already retried it, so it must not run a second time.
        return RedrivenJob(failed.ref, failed.queue, failed.state)
    update_results: Sequence[Applied] = []
    was_edited = letter.revision != 0
    if was_edited:
        update_results = edits.update_jobs(
            tx, [UpdateJob(failed.ref, body.data, body.content_type)]
        )
    retry_result = retries.retry_job(tx, RetryJob(failed.ref, reset_attempts=True, allowed=allowed))
    for outcome, more in (*update_results, retry_result):
        if isinstance(outcome, Rejection):
            return outcome
        effects += more
    retry, _ = retry_result
    assert isinstance(retry, RetriedJob), "a rejection was returned above"
    return RedrivenJob(failed.ref, failed.queue, retry.state, retry.later_steps, retry.warnings)


def _add_for_tick(
    tx: Transaction, new: NewJob, tick: repeated_ticks.RepeatedTick, effects: list[Effect]
) -> RedrivenJob | Rejection:
    nodes = [NewNode(new)]
    writer = JobWriter(tx)
    writer.prefetch_receipts([new])
    if (rejection := new_nodes.Validator(tx, writer).check(nodes, "job")) is not None:
        return rejection
    run = writer.add_run(new, tick.origin, effects)
    writer.flush()
    tick.record(tx, run)
    effects += new_nodes.added_effects(nodes)
    added = tx.load(run)
    assert added is not None, "it has just been written"
    return RedrivenJob(run, new.queue, added.state)


def _add(
    tx: Transaction, body: Body, chain: Chain, effects: list[Effect]
) -> RedrivenJob | Rejection:
    new = dead_letters.restore(body, chain[-1])
    if (tick := repeated_ticks.of_redrive(tx, chain[-1].tick)) is not None:
        return _add_for_tick(tx, new, tick, effects)
    [(added, more)] = adds.add_jobs(tx, [AddJobs([new])])
    if isinstance(added, Rejection):
        return added
    assert isinstance(added, AddedJobs)
    if added.earlier:
        return rejections.custom_id_in_use(new, added.earlier[0].ref)
    effects += more
    if chain[:-1]:
        tx.db.run_rows("set_failed_jobs", [(added.first_number, dead_letters.encode(chain[:-1]))])
    return RedrivenJob(
        JobRef(added.first_number, added.created_ms), new.queue, State(added.states[0])
    )
