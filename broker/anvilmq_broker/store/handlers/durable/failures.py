"""Discards saved failures, so that a retry repeats those steps and calls (rules 10.6 and 10.7)."""

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain.jobs import checkpoints
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.checkpoints import Checkpoint, Details, Kind, Status
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.handlers.trees import subtrees
from anvilmq_broker.store.rows import checkpoint_rows, handled_failures
from anvilmq_broker.store.transaction import Transaction

_FAILURES: Final = (Kind.STEP_FAILURE, Kind.CALL)


def discard(tx: Transaction, job: Job, names: Sequence[str]) -> None:
    """Discard the failures that a run ended with. If the job has failed, only mark them for a
    manual retry.
    """
    stored = checkpoint_rows.find(
        tx.db, [(job.number, kind, name) for name in set(names) for kind in _FAILURES]
    )
    failures = [checkpoint for checkpoint in stored.values() if checkpoint.status is Status.FAILED]
    if job.terminal:
        checkpoint_rows.put(
            tx.db, [(job.number, checkpoints.with_details(old, ended_job=True)) for old in failures]
        )
    else:
        _forget(tx, job, failures)


def discard_path(tx: Transaction, job: Job, since_ms: int) -> None:
    """Let later runs skip the work that the job has saved since this time (rule 10.13)."""
    stored = checkpoint_rows.load(tx.db, [job.number])[job.number]
    later = (
        old
        for old in stored
        if old.details.required_after_turn is not None and old.at_ms >= since_ms
    )
    checkpoint_rows.put(
        tx.db,
        [(job.number, checkpoints.with_details(old, required_after_turn=None)) for old in later],
    )


def failed_calls(tx: Transaction, jobs: Sequence[Job], allowed: list[str] | None) -> list[Job]:
    """Return the jobs to retry together with these: the called jobs that made them fail or were
    cancelled with them, and their failed descendants.
    """
    retried: dict[int, Job] = {}
    callers = [job for job in jobs if job.durable]
    while callers:
        level = _unsuccessful_calls(tx, callers, allowed)
        callers = []
        for job, scope in level:
            # A child that this job called is retried only if it made this job fail, which the next
            # round finds out.
            tree = subtrees.load(tx, [job])
            chosen = {job.number: job}
            # A graph has its own rules for which of its steps to retry.
            for node in () if job.graph_flags else tree.jobs[1:]:
                if (
                    tree.parents[node.number] in chosen
                    and not node.called
                    and _is_retryable(node, scope)
                ):
                    chosen[node.number] = node
            callers += [node for node in chosen.values() if node.durable]
            retried |= chosen
    given = {job.number for job in jobs}
    return [retried[number] for number in sorted(retried.keys() - given, reverse=True)]


def _unsuccessful_calls(
    tx: Transaction, callers: Sequence[Job], allowed: list[str] | None
) -> list[tuple[Job, list[str] | None]]:
    """Return the called jobs to retry, each with the queues in which its descendants may be."""
    stored = checkpoint_rows.load(tx.db, [job.number for job in callers], steps=False)
    scopes: dict[int, list[str] | None] = {}
    only_if_cancelled = set[int]()
    for caller in callers:
        for call in stored[caller.number]:
            if call.child is None:
                continue
            if call.details.ended_job and call.status is Status.FAILED:
                scopes[call.child.number] = allowed
            elif call.details.ended_job:
                # The caller's cancellation needed no access to the queue, so undoing it needs none.
                scopes[call.child.number] = None
            elif caller.state is State.CANCELLED and not call.details.turn:
                # A cascade or the caller's compensation may have cancelled it.
                scopes[call.child.number] = allowed
                only_if_cancelled.add(call.child.number)
    return [
        (job, scopes[job.number])
        for job in (tx.load_many(list(scopes)) if scopes else [])
        if _is_retryable(job, scopes[job.number])
        and (job.state is State.CANCELLED or job.number not in only_if_cancelled)
    ]


def without_handled_calls(tx: Transaction, jobs: Sequence[Job], nodes: Sequence[Job]) -> list[Job]:
    """Return `jobs` without the called jobs whose failures were caught, and their descendants.

    `nodes` includes the durable jobs whose handlers made the calls. A handler that caught a failure
    has already continued without that call's result, so a retry must not run the call again.
    """
    durable_numbers = [node.number for node in nodes if node.durable]
    handled = handled_failures.caught_calls(tx.db, durable_numbers)
    handled_calls = [job for job in jobs if job.number in handled]
    for call in handled_calls:
        if call.flow:
            handled.update(node.number for node in subtrees.descendants(tx, call))
    return [job for job in jobs if job.number not in handled]


def later_steps(job: Job, stored: Sequence[Checkpoint], retried_call: int) -> list[str]:
    """Return the steps and calls that began after an outcome that a manual retry discards, or after
    the retried call failed.
    """
    undone = (
        old
        for old in stored
        if _is_discarded(old, job)
        or (old.status is Status.FAILED and old.child and old.child.number == retried_call)
    )
    first = min(filter(None, (old.details.turn for old in undone)), default=0)
    done = (
        old for old in stored if old.kind in (Kind.STEP, Kind.CALL) and old.status is Status.DONE
    )
    return [old.name for old in done if 0 < first <= old.details.after_turn]


def reset(tx: Transaction, jobs: Sequence[Job]) -> set[int]:
    """Discard the outcomes that ended jobs which are being retried. Return the numbers of the jobs
    that they called.
    """
    durable = {job.number: job for job in jobs if job.durable}
    called = set[int]()
    for number, stored in checkpoint_rows.load(tx.db, list(durable), steps=False).items():
        _forget(tx, durable[number], [old for old in stored if _is_discarded(old, durable[number])])
        called.update(old.child.number for old in stored if old.child)
    reset_time_limits(tx, [job for job in jobs if job.compensating and not job.undoes_cancellation])
    return called


def reset_time_limits(tx: Transaction, jobs: Sequence[Job]) -> None:
    """Let the time for each job's compensation start again with its next run."""
    numbers = [job.number for job in jobs]
    for number, stored in checkpoint_rows.load(tx.db, numbers, steps=False).items():
        limits = (old for old in stored if old.kind is Kind.COMPENSATION)
        checkpoint_rows.put(
            tx.db, [(number, replace(old, status=Status.DONE, due_at_ms=0)) for old in limits]
        )


def _is_discarded(checkpoint: Checkpoint, job: Job) -> bool:
    return checkpoint.details.ended_job or (
        checkpoint.kind is Kind.COMPENSATION and job.undoes_cancellation
    )


def _is_retryable(job: Job, allowed: list[str] | None) -> bool:
    return job.state in (State.FAILED, State.CANCELLED) and queue_scope.allowed(job.queue, allowed)


def _forget(tx: Transaction, job: Job, failures: Sequence[Checkpoint]) -> None:
    if first := min(filter(None, (old.details.turn for old in failures)), default=0):
        # The handler may now take another path, so it need not reach what came after these
        # outcomes.
        stored = checkpoint_rows.load(tx.db, [job.number])[job.number]
        later = (
            old
            for old in stored
            if max(old.details.after_turn, old.details.required_after_turn or 0) >= first
        )
        checkpoint_rows.put(
            tx.db, [(job.number, checkpoints.with_details(old, abandoned=True)) for old in later]
        )
    calls = [
        replace(
            old,
            status=Status.DONE,
            value=b"",
            details=Details(cancel_with_caller=old.details.cancel_with_caller),
        )
        for old in failures
        if old.kind is Kind.CALL
    ]
    checkpoint_rows.put(tx.db, [(job.number, call) for call in calls])
    checkpoint_rows.remove(
        tx.db, job.number, [old for old in failures if old.kind is not Kind.CALL]
    )
