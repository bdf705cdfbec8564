"""Sends dead letters back to the queues in which they failed (rule 1.22)."""

from collections.abc import Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain import confirmations, ids, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.jobs.view import Body
from anvilmq_broker.domain.messages.adding import AddedJobs, AddJobs, NewJob
from anvilmq_broker.domain.messages.admin import RedriveJob, RedrivenJob, UpdateJob
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.domain.messages.jobs import DeleteJob, RetriedJob, RetryJob
from anvilmq_broker.domain.queues import dead_letters, queue_scope
from anvilmq_broker.domain.queues.dead_letters import Chain, FailedJob
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.handlers.adding import adds, new_nodes
from anvilmq_broker.store.handlers.adding.job_writer import JobWriter
from anvilmq_broker.store.handlers.controls import edits
from anvilmq_broker.store.handlers.deleting import removals
from anvilmq_broker.store.handlers.groups import overtaken_jobs
from anvilmq_broker.store.handlers.retries import (
    handled_failures,
    repeated_work,
    retried_ticks,
    retries,
    retry_consent,
    retry_plans,
)
from anvilmq_broker.store.handlers.ticks import repeated_ticks
from anvilmq_broker.store.protocol import BLOCKED, Applied, Effect, administered
from anvilmq_broker.store.queries import records
from anvilmq_broker.store.rows import letter_rows
from anvilmq_broker.store.transaction import Transaction

_UNSUCCESSFUL: Final = (State.FAILED, State.CANCELLED)
_LOST_STEPS: Final = (
    "The failed job has been removed with its saved steps, so the redrive repeats those steps."
)
_UNKNOWN_OUTCOME: Final = (
    "The failed job has been removed, and its dead letter does not record whether a retry "
    "completed it. Check that first, because the redrive would repeat its work."
)


def redrive_job(tx: Transaction, command: RedriveJob) -> Applied:
    """Return one dead letter to its queue. A dry run does the same, and then undoes it."""
    if not command.dry_run:
        return send_back(tx, command)
    outcome, _ = tx.rehearse(partial(send_back, tx, command))
    return Applied(outcome, [])


def send_back(tx: Transaction, command: RedriveJob, *, by_filter: bool = False) -> Applied:
    """Return one dead letter to its queue, or change nothing.

    With `by_filter`, work that may be done is refused instead of repeated.
    """
    if tx.staged.deferred.inserts:
        # The jobs that a bulk add has yet to insert may have reserved the custom ID or the group.
        return Applied(BLOCKED, [])
    letter = tx.load(command.ref)
    if letter is None:
        return Applied(rejections.job_not_found(command.ref), [])
    chain = records.chains_of(tx.db, [letter.number]).get(letter.number)
    if chain is None:
        return Applied(
            rejections.cannot_redrive(letter, "is not a dead letter; retry the failed job instead"),
            [],
        )
    result = tx.undo_if_rejected(partial(_redrive, tx, letter, chain, command, by_filter))
    return Applied(result, []) if isinstance(result, Rejection) else result


def _redrive(
    tx: Transaction, letter: Job, chain: Chain, command: RedriveJob, by_filter: bool
) -> Applied | Rejection:
    allowed = command.allowed
    body = records.bodies_of(tx.db, [letter.number])[letter.number]
    was_retried = letter_rows.was_retried(tx.db, letter.number)
    deleted, effects = removals.delete_job(tx, DeleteJob(letter.ref, allowed=allowed))
    if isinstance(deleted, Rejection):
        return deleted
    outcome: RedrivenJob | Rejection | None
    if (failed := tx.load(chain[-1].ref)) is not None:
        outcome = queue_scope.check([failed], allowed)
        if outcome is None and by_filter:
            outcome = _check_for_filter(tx, failed, command)
        if outcome is None:
            outcome = _retry(tx, failed, letter, body, command, effects)
    elif was_retried or not chain[-1].in_flow:
        outcome = queue_scope.check_queues([chain[-1].options.queue], allowed)
        if outcome is None:
            outcome = _restore(
                tx, body, chain, command, effects, was_retried=was_retried, by_filter=by_filter
            )
    else:
        problem = "follows a job that has been removed and cannot be restored; add it again from your application"
        return rejections.cannot_redrive(letter, problem)
    if isinstance(outcome, Rejection):
        return outcome
    change = confirmations.check(
        command.confirmed, outcome.warnings, later_steps=outcome.later_steps
    )
    return change or Applied(outcome, effects + administered("redrive", [letter]))


def _check_for_filter(tx: Transaction, failed: Job, command: RedriveJob) -> Rejection | None:
    """Reject a redrive that would repeat a tick or a handled failure, reopen an approval, or break
    the order of a group.
    """
    if failed.state not in _UNSUCCESSFUL:
        return None
    if (refusal := retried_ticks.refusals(tx, [failed]).get(failed.number)) is not None:
        return refusal
    if failed.flow is None:
        if command.include_overtaken:
            return None
        return retry_consent.refused_for_order(tx, [failed]).get(failed.number)
    if not handled_failures.without_handled(tx, [failed]):
        return handled_failures.HANDLED
    plan = retry_plans.for_job(tx, RetryJob(failed.ref, allowed=command.allowed))
    checked = retry_plans.keep_rejections(tx, plan)
    if not command.include_overtaken:
        checked = retry_consent.keep_order(tx, checked)
    return checked if isinstance(checked, Rejection) else None


def _retry(
    tx: Transaction,
    failed: Job,
    letter: Job,
    body: Body,
    command: RedriveJob,
    effects: list[Effect],
) -> RedrivenJob | Rejection:
    """Retry the failed job itself, so that it keeps its ID, its place in a flow and its saved
    steps.

    `letter` is the dead letter that reports the failure, and `body` is its payload. If a user has
    edited the letter, the failed job gets that payload first. This appends to `effects`.
    """
    if failed.state not in _UNSUCCESSFUL:
        # Someone has already retried it, so it must not run a second time.
        return RedrivenJob(failed.ref, failed.queue, failed.state, already_retried=True)
    repeats = _completed_step_warnings(tx, failed, command.allowed)
    update_results: Sequence[Applied] = []
    was_edited = letter.revision != 0
    if was_edited:
        update_results = edits.update_jobs(
            tx, [UpdateJob(failed.ref, body.data, body.content_type)]
        )
    request = RetryJob(
        failed.ref,
        reset_attempts=True,
        allowed=command.allowed,
        force=command.force,
        include_overtaken=command.include_overtaken,
    )
    retry_result = retries.retry_job(tx, request)
    for outcome, more in (*update_results, retry_result):
        if isinstance(outcome, Rejection):
            return outcome
        effects += more
    retry, _ = retry_result
    assert isinstance(retry, RetriedJob), "a rejection was returned above"
    warnings = (*retry.warnings, *repeats)
    return RedrivenJob(failed.ref, failed.queue, retry.state, retry.later_steps, warnings)


def _completed_step_warnings(
    tx: Transaction, failed: Job, allowed: list[str] | None
) -> tuple[str, ...]:
    """Name the completed steps that run again. Unlike a retry, a redrive lists no steps."""
    if failed.flow is None:
        return ()
    plan = retry_plans.for_job(tx, RetryJob(failed.ref, allowed=allowed))
    if isinstance(plan, Rejection):
        return ()
    return repeated_work.completed_steps(tx, plan.resets)


def _restore(
    tx: Transaction,
    body: Body,
    chain: Chain,
    command: RedriveJob,
    effects: list[Effect],
    *,
    was_retried: bool | None,
    by_filter: bool,
) -> RedrivenJob | Rejection:
    """Add a failed job again after its removal, unless it has already run again."""
    failed = chain[-1]
    if was_retried:
        return RedrivenJob(failed.ref, failed.options.queue, None, already_retried=True)
    warnings: list[str] = []
    if failed.tick is not None:
        if by_filter:
            refusal = retried_ticks.refusal_of_removed(tx, failed.ref, failed.tick)
            if refusal is not None:
                return refusal
        warnings += retried_ticks.warnings_of_removed(tx, failed.ref, failed.tick)
    if overtaken_jobs.includes_removed(tx, failed, by_filter=by_filter):
        has_consent = command.include_overtaken if by_filter else command.force
        if not has_consent:
            return _refuse_overtaken(failed, by_filter=by_filter)
        warnings.append(overtaken_jobs.warning(failed.ref, failed.options.group_id))
    if failed.had_steps:
        warnings.append(_LOST_STEPS)
    if was_retried is None:
        warnings.append(_UNKNOWN_OUTCOME)
    added = _add(tx, body, chain, effects)
    if isinstance(added, Rejection):
        return added
    # A job that failed several times has other letters, which must not add it once more.
    letter_rows.mark_retried(tx.db, [failed.ref.number])
    return replace(added, warnings=tuple(warnings))


def _refuse_overtaken(failed: FailedJob, *, by_filter: bool) -> Rejection:
    job_id = ids.encode(failed.ref.created_ms, failed.ref.number)
    problem = overtaken_jobs.problem(failed.options.group_id, by_filter=by_filter)
    remedy = overtaken_jobs.FILTER_REMEDY if by_filter else rejections.FORCE_REMEDY
    return Rejection(
        "JOB_STATE",
        f"job {job_id} {problem}; to retry it anyway, {remedy}",
        metadata={"job_id": job_id, "state": "FAILED", "needs_force": overtaken_jobs.CAUSE},
    )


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
    if (tick := chain[-1].tick) is not None:
        return _add_for_tick(tx, new, repeated_ticks.of_redrive(tx, tick), effects)
    [(added, more)] = adds.add_jobs(tx, [AddJobs([new])])
    if isinstance(added, Rejection):
        return added
    assert isinstance(added, AddedJobs)
    if added.earlier:
        return rejections.custom_id_in_use(new, added.earlier[0].ref)
    effects += more
    if earlier := chain[:-1]:
        letter_rows.save_chains(tx.db, [(added.first_number, earlier, False)])
        letter_rows.infer_retries(tx.db, [(added.first_number, earlier[-1].ref.number)])
    return RedrivenJob(
        JobRef(added.first_number, added.created_ms), new.queue, State(added.states[0])
    )
