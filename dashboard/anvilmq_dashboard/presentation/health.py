"""Summarizes queues, groups and schedulers as a status with a severity."""

from __future__ import annotations

from typing import Final, Literal, NamedTuple

from anvilmq.tooling import job_reasons
from anvilmq_dashboard.presentation.formats import plural
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1.queue_service_pb2 import Group, Queue
from anvilmq_proto.v1.scheduler_service_pb2 import Scheduler

SLOW_WAIT_MS: Final = 5 * 60_000
_RECENT_FAILURE_MS: Final = 24 * 3_600_000


class Status(NamedTuple):
    """A status. `name` is shown to the user, and `tone` is the CSS class that colours it."""

    name: str
    tone: Literal["danger", "warning", "success", "neutral"]
    detail: str = ""


def queue_problems(queue: Queue) -> list[Status]:
    """Return the reasons why a queue's jobs are not running."""
    problems = []
    if job_reasons.is_failing(queue):
        problems.append(Status("failing", "danger"))
    elif queue.retrying_count:
        problems.append(Status("retrying", "warning"))
    if queue.halted_group_count:
        problems.append(Status("group_halted", "danger"))
    if queue.config.paused:
        problems.append(Status("paused", "warning", queue.pause_reason))
    # With many delayed jobs, the waiting count can miss those that are due. The waiting time includes them.
    elif (queue.counts.waiting or queue.oldest_waiting_age_ms) and not queue.connected_workers:
        problems.append(Status("no_worker", "danger", "Start a worker for this queue."))
    elif queue.oldest_waiting_age_ms >= SLOW_WAIT_MS:
        problems.append(Status("backlog", "warning", _backlog_cause(queue)))
    return problems


def is_recent(failure: types.Job | None, now_ms: int) -> bool:
    return failure is not None and now_ms - failure.finished_at_ms < _RECENT_FAILURE_MS


def _backlog_cause(queue: Queue) -> str:
    if queue.rate_limited_until_at_ms:
        return "The queue has reached its rate limit."
    if 0 < queue.config.max_active <= queue.counts.active:
        return "The queue has reached its concurrency limit."
    return "Its workers are not keeping up."


def of_queue(queue: Queue) -> Status:
    if problems := queue_problems(queue):
        return problems[-1]
    if queue.rate_limited_until_at_ms:
        return Status("rate_limited", "neutral")
    return Status("running", "success") if queue.connected_workers else Status("idle", "neutral")


def urgency(queue: Queue) -> tuple[bool, bool, bool]:
    """Return a sort key that puts the queues with the worst problems first."""
    tones = {problem.tone for problem in queue_problems(queue)}
    return "danger" not in tones, not tones, not queue.counts.failed


def group_wait_reason(group: Group, queue: Queue) -> types.WaitReason:
    """Return why a group's next job is waiting. The broker's reason considers only the group, not its queue."""
    if group.head_wait.reason == types.WAIT_REASON_NEXT:
        if queue.config.paused:
            return types.WAIT_REASON_QUEUE_PAUSED
        if not queue.connected_workers:
            return types.WAIT_REASON_NO_WORKER
    return group.head_wait.reason


def of_group(group: Group) -> Status:
    if group.halted_by_job_id:
        return Status("halted", "danger")
    if group.paused:
        return Status("paused", "warning")
    if group.active:
        return Status("running", "success")
    if not group.pending:
        return Status("idle", "neutral")
    return Status("ready" if group.head_wait.reason == types.WAIT_REASON_NEXT else "waiting", "neutral")


def of_scheduler(scheduler: Scheduler) -> Status:
    if scheduler.problem_reason:
        return Status("cannot_run", "danger", scheduler.problem_message)
    if scheduler.spec.suspended:
        return Status("suspended", "warning")
    if queue := scheduler.health.unserved_queue:
        return Status("no_worker", "danger", f"Its latest run is waiting in {queue}, which has no worker.")
    if failures := scheduler.health.consecutive_failures:
        runs = "run" if failures == 1 else plural(failures, "run")
        return Status("failing", "danger", f"The last {runs} failed. {scheduler.health.last_message}")
    return Status("scheduled", "success") if scheduler.next_tick_at_ms else Status("not_scheduled", "neutral")
