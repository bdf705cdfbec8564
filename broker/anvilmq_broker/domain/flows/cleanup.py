"""Decides how a graph stops, cleans up and finishes (rules 9.8 and 9.11).

A node that is cancelled or passes its deadline is *stopping* for as long as a clean-up step below
it is unfinished.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from anvilmq_broker.domain import events
from anvilmq_broker.domain.flows import step_rules
from anvilmq_broker.domain.flows.step_rules import Outcome
from anvilmq_broker.domain.jobs.job import CLEANING, CLEANUP, Change, Job, truncate_message
from anvilmq_broker.domain.jobs.transitions import cancel_reason, finish
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.state import FinishReason, State

DEADLINE_EXCEEDED = "the flow exceeded its time limit"
CLEANUP_TIMED_OUT = "clean-up exceeded its time limit"
CLEANUP_TIMED_OUT_IN_LINE = f"{CLEANUP_TIMED_OUT} while it was waiting for a concurrency slot"
DEFERRED = "CleanupDeferred"
"""The reason that a worker reports while a clean-up step waits for the work of an earlier step to
stop.
"""


def spare(
    jobs: Sequence[Job], parents: Mapping[int, int], target: int, flows_with_cleanup: set[int]
) -> tuple[set[int], set[int]]:
    """Decide which jobs a cancellation must not end at once, so that clean-up can run.

    Clean-up steps and their descendants are spared, which means that they are not cancelled. A
    cancelled graph or loop waits for its children in two cases:

    - It contains an unfinished clean-up step, which must finish first.
    - Its flow has clean-up to do, which must not start while those children are still running.

    Args:
        jobs: All jobs that the cancellation covers, parents first.
        parents: The parent of each job, by number.
        target: The number of the job that the request names, or 0. That job is cancelled even if
            it is a clean-up step.
        flows_with_cleanup: The numbers of the flows that have an unfinished clean-up step.

    Returns:
        The numbers of the spared jobs, and the numbers of the graphs and loops that wait.
    """
    spared = set[int]()
    for job in jobs:
        is_spared_cleanup = job.graph_flags & CLEANUP and job.number != target
        if is_spared_cleanup or parents.get(job.number) in spared:
            spared.add(job.number)
    waiting = _nodes_above_cleanup(jobs, parents, spared)
    _add_nodes_to_stop_before_cleanup(waiting, jobs, parents, flows_with_cleanup)
    return spared, waiting - spared


def _nodes_above_cleanup(
    jobs: Sequence[Job], parents: Mapping[int, int], cleanup_jobs: set[int]
) -> set[int]:
    """Return the numbers of the ancestors that must wait for the unfinished `cleanup_jobs`.

    Only control nodes wait. These are nodes that no worker runs, such as a graph or a loop.
    `jobs` lists parents before their children.
    """
    ancestors = set[int]()
    for job in reversed(jobs):
        # `called` means that a durable handler started this job. The calling job does not wait for
        # this job's clean-up.
        if job.terminal or job.called:
            continue
        is_waiting_ancestor = job.is_control_node and job.number in ancestors
        if job.number in cleanup_jobs or is_waiting_ancestor:
            ancestors.add(parents.get(job.number, 0))
    return ancestors & {job.number for job in jobs if job.is_control_node}


def _add_nodes_to_stop_before_cleanup(
    waiting: set[int], jobs: Sequence[Job], parents: Mapping[int, int], flows_with_cleanup: set[int]
) -> None:
    """Add to `waiting` the cancelled nodes whose children must stop before clean-up may start.

    Only control nodes are added. These are nodes that no worker runs, such as a graph or a loop.

    Args:
        waiting: The numbers of the cancelled nodes that finish only after their children.
        jobs: The jobs to cancel, parents first.
    """
    cancelled = {job.number for job in jobs}
    for job in jobs:
        parent = parents.get(job.number)
        if parent in cancelled:
            precedes_cleanup = parent in waiting
        else:
            precedes_cleanup = job.flow is not None and job.flow.number in flows_with_cleanup
        # The `pending` count of a control node is one more than its unfinished children.
        is_control_node_with_children = job.is_control_node and job.pending > 1
        # `called` means that a durable handler started this job. Such a job never delays clean-up.
        if precedes_cleanup and is_control_node_with_children and not job.called:
            waiting.add(job.number)


def stop(
    job: Job,
    reason: str,
    limit_ms: int,
    now_ms: int,
    caused_by: JobRef | None,
    *,
    timed_out: bool = False,
) -> Change | None:
    """Make a node wait for clean-up. Once that has begun, the graph's outcome no longer changes.

    Args:
        limit_ms: How long its own clean-up waits for the other steps to stop, or 0 if it has none.
    """
    if job.is_stopping or job.graph_flags & CLEANING:
        return None
    stopping = replace(
        job, cancel_requested=not timed_out, timed_out=timed_out, finish_message=reason
    )
    after = replace(
        stopping, caused_by=caused_by, expires_at_ms=now_ms + limit_ms if limit_ms else 0
    )
    return Change(job, after, events.Kind.CANCEL_REQUESTED)


def begin(job: Job, limit_ms: int, now_ms: int) -> Change:
    """Let a graph's clean-up steps start. Their time limit replaces the deadline."""
    after = replace(job, graph_flags=job.graph_flags | CLEANING, expires_at_ms=now_ms + limit_ms)
    return Change(job, after, events.Kind.AWAITS_CHILDREN)


class Clock(NamedTuple):
    """The time limit of a graph's clean-up, which is paused while that clean-up only waits for
    slots (rule 9.11).

    The total time of its pauses is limited too. Pausing adds all of the remaining pause time to the
    deadline, and resuming takes back the unused part. The deadline therefore also ends a pause that
    lasts too long.

    Attributes:
        left_ms: The time that clean-up has left if the clock is paused, or None if it is running.
        pause_left_ms: The remaining pause time, or None if the clock has never been paused.
    """

    expires_at_ms: int
    left_ms: int | None
    pause_left_ms: int | None

    def paused(self, longest_pause_ms: int, now_ms: int) -> Clock:
        """Return this running clock, paused now. Its deadline is postponed by all of the remaining
        pause time.

        `longest_pause_ms` is the total pause time allowed. It applies only the first time that the
        clock is paused.
        """
        pause_left_ms = longest_pause_ms if self.pause_left_ms is None else self.pause_left_ms
        left_ms = max(self.expires_at_ms - now_ms, 0)
        return Clock(self.expires_at_ms + pause_left_ms, left_ms, pause_left_ms)

    def resumed(self, now_ms: int) -> Clock:
        """Return this clock, running again. Unused pause time is taken off the deadline and kept
        for later.
        """
        assert self.left_ms is not None
        unused_pause_ms = max(self.expires_at_ms - now_ms - self.left_ms, 0)
        return Clock(self.expires_at_ms - unused_pause_ms, None, unused_pause_ms)


def failures(owner: Job, steps: Sequence[Outcome]) -> list[Outcome]:
    """Return the steps that explain a graph's outcome before clean-up. Stopping the graph is not
    their failure.
    """
    causes = step_rules.root_causes([step for step in steps if not step.cleanup])
    return [step for step in causes if step.state == State.FAILED] if owner.is_stopping else causes


def outcome(owner: Job, failed: Sequence[Outcome], first: Job | None) -> tuple[str, str | None]:
    """Return `$(flow.state)` and `$(flow.error)`. `failed` is the result of `failures`, and `first`
    is its first job.
    """
    if owner.is_stopping:
        return (
            "failed" if owner.timed_out else "cancelled",
            owner.finish_message or "the flow was cancelled",
        )
    return (
        ("failed", step_rules.describe_failures("step", failed, first))
        if failed
        else ("completed", None)
    )


def failed_cleanups(owner: Job, children: Sequence[Outcome]) -> list[Outcome]:
    """Return a node's clean-up steps that count as failed and, if it is stopping, the children
    whose clean-up failed.
    """
    nested = [
        child
        for child in children
        if child.reason == FinishReason.CLEANUP_FAILED and not child.cleanup
    ]
    return step_rules.root_causes([child for child in children if child.cleanup]) + (
        nested if owner.is_stopping else []
    )


def fail(
    job: Job, problems: Sequence[str | None], now_ms: int, cause: JobRef | None = None
) -> Change:
    """Fail a graph whose clean-up failed. Each problem gets a share of the message."""
    message = truncate_message("; ".join(problem[:495] for problem in problems if problem))
    after = finish(
        replace(job, finish_message=message, caused_by=cause),
        State.FAILED,
        FinishReason.CLEANUP_FAILED,
        now_ms,
    )
    return Change(job, after, events.Kind.FAILED)


def exceed_deadline(job: Job, message: str, now_ms: int) -> Change:
    """Fail a graph that has passed its deadline and has no clean-up left."""
    after = finish(
        replace(job, finish_message=message),
        State.FAILED,
        FinishReason.DEADLINE_EXCEEDED,
        now_ms,
    )
    return Change(job, after, events.Kind.FAILED)


def finish_stopped(job: Job, now_ms: int) -> Change:
    """Finish a stopping node whose clean-up has succeeded."""
    if job.timed_out:
        return exceed_deadline(job, job.finish_message or DEADLINE_EXCEEDED, now_ms)
    return Change(
        job, finish(job, State.CANCELLED, cancel_reason(job), now_ms), events.Kind.CANCELLED
    )
