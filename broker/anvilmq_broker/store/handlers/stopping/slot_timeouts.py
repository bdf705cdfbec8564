"""Explains what a run has left undone when its wait for a slot times out (rule 9.14)."""

from collections.abc import Sequence
from typing import Final

import msgspec

from anvilmq_broker.domain.flows import slots
from anvilmq_broker.domain.jobs.job import CLEANUP, Job, truncate_message
from anvilmq_broker.domain.messages.jobs import AttemptRecord
from anvilmq_broker.domain.state import AttemptOutcome, State
from anvilmq_broker.store import sql
from anvilmq_broker.store.handlers.trees.ancestry import Ancestry
from anvilmq_broker.store.rows import job_rows
from anvilmq_broker.store.transaction import Transaction

_MAX_NAMES: Final = 5


class Messages(msgspec.Struct, frozen=True):
    """The finish messages of the run, of its failed steps by number, and of its other steps."""

    run: str
    failed_steps: dict[int, str]
    other_steps: str


def describe(tx: Transaction, nodes: Sequence[Job]) -> Messages:
    """Return the finish messages for a run that timed out waiting for a slot. `nodes` are the run's
    descendants.

    If the run was being retried, the messages name its unfinished clean-up steps and its earlier
    failures. The retry cleared the steps' errors, so these are read from their stored attempts.
    """
    if not any(node.starts or node.state is State.COMPLETED for node in nodes):
        # No step has ever run, so this is a new run and not a retry.
        return Messages(run=slots.TIMED_OUT, failed_steps={}, other_steps=slots.TIMED_OUT)
    unreleased_steps = [node for node in nodes if node.is_held]
    errors = _last_errors(tx, [step for step in unreleased_steps if step.starts])
    step_messages = {
        number: truncate_message(f"{slots.RETRY_TIMED_OUT}; the step had failed: {error}")
        for number, error in errors.items()
    }
    return Messages(
        run=_describe_retried_run(tx, unreleased_steps, errors),
        failed_steps=step_messages,
        other_steps=slots.RETRY_TIMED_OUT,
    )


def _describe_retried_run(tx: Transaction, steps: Sequence[Job], errors: dict[int, str]) -> str:
    """Return a retried run's timeout message, with its unfinished clean-ups and first failed step.

    `steps` have yet to run in this retry. `errors` maps the job numbers of those that had failed
    before the retry to their errors.
    """
    unfinished_cleanups = []
    failed = []
    for step in steps:
        # A step that started and left no error had completed before the retry reset it.
        had_completed = step.starts > 0 and step.number not in errors
        if step.graph_flags & CLEANUP and not had_completed:
            unfinished_cleanups.append(step)
        if step.number in errors:
            failed.append(step)
    ancestry = Ancestry(tx, [*unfinished_cleanups[:_MAX_NAMES], *failed[:1]])
    parts = [slots.RETRY_TIMED_OUT]
    if unfinished_cleanups:
        names = ", ".join(
            repr(ancestry.path(node.number)) for node in unfinished_cleanups[:_MAX_NAMES]
        )
        parts.append(f"clean-up is still owed: {names}{_and_more(unfinished_cleanups, _MAX_NAMES)}")
    if failed:
        first = failed[0].number
        parts.append(
            f"step {ancestry.path(first)!r} had failed{_and_more(failed, 1)}: {errors[first]}"
        )
    return "; ".join(parts)


def _and_more(jobs: Sequence[Job], shown: int) -> str:
    return f" (and {len(jobs) - shown} more)" if len(jobs) > shown else ""


def _last_errors(tx: Transaction, steps: Sequence[Job]) -> dict[int, str]:
    """Return the error of each step's last attempt, by job number.

    Only attempts that ended without completing are stored, so a step whose last attempt completed
    has no entry.
    """
    if not steps:
        return {}
    errors = {}
    keys = [(step.number, step.starts) for step in steps]
    for row in sql.get_attempts_by_start(tx.db, keys):
        errors[row.job_id] = _describe_attempt(job_rows.to_attempt(row))
    return errors


def _describe_attempt(attempt: AttemptRecord) -> str:
    if attempt.error is None:
        return f"its last attempt ended as {AttemptOutcome(attempt.outcome).name.lower()}"
    return ": ".join(part for part in (attempt.error.type, attempt.error.message) if part)
