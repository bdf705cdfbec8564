"""Words the conditions of queues, groups and schedulers as a status with a severity."""

from typing import Final, Literal, NamedTuple

from anvilmq.management import job_reasons, repairing
from anvilmq_dashboard.presentation import remedies
from anvilmq_dashboard.presentation.formats import plural, strip_colours
from anvilmq_monitoring import health
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1.queue_service_pb2 import Group, Queue
from anvilmq_proto.v1.scheduler_service_pb2 import Scheduler

_PROBLEM_TONES: Final[dict[health.QueueCondition, Literal["danger", "warning"]]] = {
    "failing": "danger",
    "retrying": "warning",
    "group_halted": "danger",
    "paused": "warning",
    "no_worker": "danger",
    "backlog": "warning",
    "blocked": "danger",
    "group_held": "warning",
}


class Status(NamedTuple):
    """A status. `name` is shown to the user, and `tone` is the CSS class that colours it."""

    name: str
    tone: Literal["danger", "warning", "success", "neutral"]
    detail: str = ""


class Urgency(NamedTuple):
    """A sort key that is highest for the queues with the worst problems."""

    is_in_danger: bool
    has_problems: bool
    has_failed_jobs: bool


def of_queue(queue: Queue) -> Status:
    conditions = health.queue_conditions(queue)
    if troubles := [name for name in conditions if name in _PROBLEM_TONES]:
        return Status(troubles[-1], _PROBLEM_TONES[troubles[-1]])
    if conditions:
        return Status(conditions[0], "neutral")
    if queue.connected_workers:
        return Status("running", "success")
    # This is no problem yet, because a pool may start a worker when the jobs are due.
    return Status("no_worker" if queue.counts.delayed else "idle", "neutral")


def urgency(queue: Queue) -> Urgency:
    conditions = health.queue_conditions(queue)
    tones = {_PROBLEM_TONES[name] for name in conditions if name in _PROBLEM_TONES}
    return Urgency("danger" in tones, bool(tones), queue.counts.failed > 0)


def group_wait_reason(group: Group, queue: Queue) -> types.WaitReason:
    """Return why a group's next job is waiting. The broker's reason considers only the group, not
    its queue.
    """
    if group.head_wait.reason == types.WAIT_REASON_NEXT:
        conditions = health.queue_conditions(queue)
        if "paused" in conditions:
            return types.WAIT_REASON_QUEUE_PAUSED
        if "no_worker" in conditions:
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
    return Status(
        "ready" if group.head_wait.reason == types.WAIT_REASON_NEXT else "waiting", "neutral"
    )


def of_scheduler(scheduler: Scheduler) -> Status:
    results = scheduler.health
    if advice := health.old_queue_advice(scheduler):
        advice = remedies.with_buttons(advice)
    last_message = strip_colours(results.last_message)
    match health.scheduler_conditions(scheduler)[:1]:
        case ["cannot_run"]:
            return Status("cannot_run", "danger", scheduler.problem_message)
        case ["suspended"]:
            return Status("suspended", "warning")
        case ["blocked"]:
            return Status("blocked", "danger", job_reasons.describe_blocked(results.blocked))
        case ["no_worker"]:
            detail = f"Its latest run is waiting in {results.unserved_queue}, which has no worker."
            return Status("no_worker", "danger", f"{detail} {advice}".strip())
        case ["failing"]:
            runs = (
                "run"
                if results.consecutive_failures == 1
                else plural(results.consecutive_failures, "run")
            )
            return Status("failing", "danger", f"The last {runs} failed. {last_message}")
        case ["overdue"]:
            detail = "No run has succeeded within the expected time."
            return Status("overdue", "danger", f"{detail} {advice}".strip())
        case ["repair_stopped"]:
            progress = repairing.describe(results.repair, scheduler.spec.schedule.time_zone)
            return Status("repair_stopped", "warning", f"Its repair has {progress}.")
        case ["cancelled"]:
            return Status("cancelled", "warning", f"The last run was cancelled. {last_message}")
    if scheduler.next_tick_at_ms:
        return Status("scheduled", "success")
    return Status("ended" if has_ended(scheduler) else "not_scheduled", "neutral")


def has_ended(scheduler: Scheduler) -> bool:
    """Return whether a scheduler has no tick left, because of its end time or its limit."""
    if scheduler.next_tick_at_ms or scheduler.spec.suspended or scheduler.problem_reason:
        return False
    schedule = scheduler.spec.schedule
    return schedule.end_at_ms > 0 or 0 < schedule.limit <= scheduler.run_count
