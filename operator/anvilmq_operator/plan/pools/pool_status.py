"""Builds a WorkerPool's status from its Deployment and pods."""

from collections.abc import Iterable, Sequence
from typing import Any, Final

from anvilmq_operator import conditions, model
from anvilmq_operator.conditions import DesiredCondition
from anvilmq_operator.plan import deadlines, pods, rollout, view
from anvilmq_operator.plan.diagnoses import Diagnosis
from anvilmq_operator.plan.pods import Live
from anvilmq_operator.plan.pools.scaling import Demand
from anvilmq_operator.reasons import STALLED, Condition, Reason, Status

MAX_START_MS: Final = 300_000
_RECENT_CRASH_MS: Final = 60_000
"""A container without probes is ready between crashes, so it counts as failing for this long after
each one.
"""
_MAX_WARNINGS: Final = 256
_NORMAL_WAITS: Final = ("ContainerCreating", "PodInitializing")
CURRENT: Final = DesiredCondition(Condition.UP_TO_DATE, Status.TRUE, Reason.CURRENT)


def failure(deployment: Live, workers: Iterable[Live], now_ms: int) -> Diagnosis | None:
    """Explain why a worker cannot run, unless it is only slow to start."""
    if message := rollout.creation_error(deployment):
        return Diagnosis(Reason.WORKER_FAILED, message)
    message = crash(workers, now_ms)
    return Diagnosis(Reason.WORKER_FAILED, message) if message else None


def crash(workers: Iterable[Live], now_ms: int) -> str:
    """Explain why a worker's container cannot run, or return an empty string."""
    for worker in workers:
        status = worker.get("status") or {}
        for container in (
            *status.get("initContainerStatuses", ()),
            *status.get("containerStatuses", ()),
        ):
            if message := _container_failure(container, now_ms):
                return f"pod {worker['metadata']['name']}: {message}"
    return ""


def with_upgrade(
    status: dict[str, Any], up_to_date: DesiredCondition | None, generation: int, now_ms: int
) -> dict[str, Any]:
    """Set the UpToDate condition, or remove it if the pool could not be rendered."""
    current = status["conditions"]
    others = [item for item in current if item["type"] != Condition.UP_TO_DATE]
    if up_to_date is None:
        return status | {"conditions": others}
    (merged, *_) = conditions.merge(current, [up_to_date], generation, now_ms)
    return status | {"conditions": [*others, merged]}


def with_warnings(status: dict[str, Any], warnings: Sequence[str]) -> dict[str, Any]:
    """Replace the warnings about the pool's spec, shortened to fit the status."""
    others = {name: value for name, value in status.items() if name != "warnings"}
    if not warnings:
        return others
    shortened = [warning[: conditions.MAX_MESSAGE] for warning in warnings[:_MAX_WARNINGS]]
    return others | {"warnings": shortened}


def overdue(deployment: Live, workers: Sequence[Live], cause: str, now_ms: int) -> Diagnosis | None:
    """Report a pool that has had no ready worker for too long, because its schedulers do not."""
    created_ms = [
        conditions.parse_ms(worker["metadata"]["creationTimestamp"]) or now_ms for worker in workers
    ]
    if pods.ready_replicas(deployment) or any(map(pods.pod_is_ready, workers)):
        return None
    if now_ms - min(created_ms, default=now_ms) < MAX_START_MS:
        return None
    return Diagnosis(
        Reason.WORKER_FAILED, f"no worker is ready: {cause or 'check that it can reach the broker'}"
    )


def _container_failure(container: Live, now_ms: int) -> str:
    state = container.get("state") or {}
    waiting = state.get("waiting") or {}
    if waiting.get("reason", "CrashLoopBackOff") not in (*_NORMAL_WAITS, "CrashLoopBackOff"):
        return ": ".join(filter(None, (waiting["reason"], waiting.get("message"))))
    ended = state.get("terminated") or (container.get("lastState") or {}).get("terminated") or {}
    is_recent = now_ms - (conditions.parse_ms(ended.get("finishedAt")) or 0) < _RECENT_CRASH_MS
    if ended.get("exitCode") and (is_recent or not container.get("ready")):
        return pods.describe_crash(container["name"], ended)
    if waiting.get("reason") == "CrashLoopBackOff":
        return f"container {container['name']} keeps exiting; run a command that waits for jobs"
    return ""


def build(
    resource: model.Resource,
    deployment: Live | None,
    demand: Demand | None,
    problem: Diagnosis | None,
    waiting_for: str,
    now_ms: int,
) -> dict[str, Any]:
    """Build the status.

    Args:
        resource: The pool.
        deployment: Its Deployment, if it exists.
        demand: The latest demand, or None if the broker did not report it or if this is the pool
            that the operator creates for its own runner.
        problem: What keeps the pool from working, if anything.
        waiting_for: Why a worker that has not failed is not ready yet, if that is known.
        now_ms: The current time.
    """
    desired, ready = (
        deployment["spec"]["replicas"] if deployment else 0,
        pods.ready_replicas(deployment),
    )
    if problem is None:
        assert deployment is not None
        desired_conditions = _working_conditions(deployment, waiting_for)
    else:
        desired_conditions = _problem_conditions(resource, problem, now_ms)
    status = view.with_conditions(resource, desired_conditions, now_ms)
    status = deadlines.with_ready_generation(resource, status)
    status = {name: value for name, value in status.items() if name not in ("demand", "activeJobs")}
    status |= {"replicas": desired, "readyReplicas": ready, "workers": f"{ready}/{desired}"}
    return (
        status if demand is None else status | {"demand": demand.total, "activeJobs": demand.active}
    )


def _problem_conditions(
    resource: model.Resource, problem: Diagnosis, now_ms: int
) -> tuple[DesiredCondition, ...]:
    if problem.reason in STALLED:
        return conditions.stalled(Condition.READY, problem.reason, problem.message)
    ready = DesiredCondition(Condition.READY, Status.FALSE, problem.reason, problem.message)
    if problem.reason is Reason.BROKER_SUSPENDED:
        return conditions.waiting(ready)  # A suspension has no deadline.
    return deadlines.waiting(resource, ready, now_ms)


def _working_conditions(deployment: Live, waiting_for: str) -> tuple[DesiredCondition, ...]:
    if not deployment["spec"]["replicas"]:
        message = "the pool has no replicas until a job needs one"
        return conditions.settled(
            DesiredCondition(Condition.READY, Status.TRUE, Reason.IDLE, message)
        )
    if not pods.ready_replicas(deployment):
        message = waiting_for or "waiting for a worker to start"
        starting = DesiredCondition(Condition.READY, Status.FALSE, Reason.STARTING, message)
        return conditions.waiting(starting, Reason.PROGRESSING)
    available = DesiredCondition(Condition.READY, Status.TRUE, Reason.AVAILABLE, waiting_for)
    status = deployment["status"]
    # Scaling is routine, so only replacing outdated pods counts as reconciling.
    is_observed = status.get("observedGeneration") == deployment["metadata"]["generation"]
    if not is_observed or status.get("updatedReplicas", 0) < status.get("replicas", 0):
        return conditions.waiting(available, Reason.ROLLING_OUT)
    return conditions.settled(available)
