"""Decides which conditions apply to a queue or a scheduler.

Status columns show them, and `anvilmq_monitoring` builds the list of problems from them.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final, Literal

from anvilmq_proto.v1 import types_pb2 as types

if TYPE_CHECKING:
    from anvilmq_proto.v1.queue_service_pb2 import Queue
    from anvilmq_proto.v1.scheduler_service_pb2 import Scheduler

OLD_QUEUE_ADVICE: Final = (
    "If a run waits in a queue that the schedule no longer uses, cancel that run. Then repair "
    "with `--include cancelled,skipped --from-start`, because a retry keeps its old queue."
)

QueueCondition = Literal[
    "failing",
    "retrying",
    "group_halted",
    "paused",
    "rate_limited",
    "max_active",
    "no_worker",
    "backlog",
    "blocked",
    "group_held",
]
SchedulerCondition = Literal[
    "cannot_run",
    "suspended",
    "blocked",
    "no_worker",
    "failing",
    "overdue",
    "repair_stopped",
    "cancelled",
]

SLOW_WAIT_MS: Final = 5 * 60_000
MIN_FAILED_ATTEMPTS: Final = 5


def queue_conditions(queue: Queue) -> list[QueueCondition]:
    """Return the conditions that apply to a queue. Request the queue with
    `count_due_as_waiting`.
    """
    is_failing = _is_failing(queue)
    is_paused, is_limited = queue.config.paused, queue.rate_limited_until_at_ms > 0
    # With many delayed jobs, the waiting count can miss those that are due. The waiting time
    # includes them.
    has_ready_jobs = queue.counts.waiting > 0 or queue.oldest_waiting_age_ms > 0
    # A queue that is held has no demand, so a pool that scales to zero is right to have no worker
    # for it.
    lacks_worker = has_ready_jobs and not (queue.connected_workers or is_paused or is_limited)
    conditions: dict[QueueCondition, bool] = {
        "failing": is_failing,
        "retrying": queue.retrying_count > 0 and not is_failing,
        "group_halted": queue.halted_group_count > 0,
        "paused": is_paused,
        "rate_limited": is_limited and not is_paused,
        "max_active": 0 < queue.config.max_active <= queue.counts.active and not is_paused,
        "no_worker": lacks_worker,
        "backlog": queue.oldest_waiting_age_ms >= SLOW_WAIT_MS and not (is_paused or lacks_worker),
        "group_held": queue.group_wait.age_ms >= SLOW_WAIT_MS and not is_paused,
        "blocked": bool(queue.blocked.reason),
    }
    return [condition for condition, applies in conditions.items() if applies]


def _is_failing(queue: Queue) -> bool:
    """Return whether at least half of the recent attempts failed, and their work is not done."""
    recent = queue.recent
    if recent.failed_attempts < recent.completed:
        return False
    if queue.retrying_count:
        return True
    keeps_failed_jobs = recent.failed > 0 and queue.counts.failed > 0
    # The second case covers a queue that deletes its jobs as soon as they fail.
    has_undone_work = keeps_failed_jobs or recent.failed > recent.completed
    return has_undone_work and recent.failed_attempts >= MIN_FAILED_ATTEMPTS


def dead_letter_targets(queues: Iterable[Queue]) -> set[str]:
    """Return the names of the queues that receive the dead letters of other queues."""
    return {
        queue.config.dead_letter_queue
        for queue in queues
        if queue.config.dead_letter_queue not in ("", queue.queue)
    }


def scheduler_conditions(scheduler: Scheduler) -> list[SchedulerCondition]:
    """Return the conditions that apply to a scheduler, starting with the one that explains the
    others best.
    """
    health = scheduler.health
    conditions: dict[SchedulerCondition, bool] = {
        "cannot_run": bool(scheduler.problem_reason),
        "suspended": scheduler.spec.suspended,
        "blocked": bool(health.blocked.reason),
        "no_worker": bool(health.unserved_queue),
        "failing": health.consecutive_failures > 0,
        "overdue": health.overdue,
        "repair_stopped": health.repair.state == types.REPAIR_STATE_STOPPED,
        "cancelled": health.last_result == types.JOB_STATE_CANCELLED,
    }
    return [condition for condition, applies in conditions.items() if applies]


def describe_failing_calls(kinds: Iterable[str]) -> str:
    """Describe `GetServerInfoResponse.failing_calls`."""
    names = ["worker sessions" if kind == "sessions" else kind for kind in kinds]
    return f"{' and '.join(names)} keep failing with internal errors"


def old_queue_advice(scheduler: Scheduler) -> str:
    """Say how to recover if a scheduler's flow seems to be stuck, or return "" (rule 6.6)."""
    is_unfinished = 0 < scheduler.last_state < types.JOB_STATE_COMPLETED
    is_stuck = scheduler.health.unserved_queue or (scheduler.health.overdue and is_unfinished)
    if not scheduler.spec.HasField("flow") or not is_stuck:
        return ""
    return OLD_QUEUE_ADVICE
