"""Limits how long a resource waits before it counts as stalled.

Argo CD waits indefinitely for a resource that is Progressing, and applies no later commit
meanwhile. A stalled resource ends the sync. It is still retried, and recovers by itself.
"""

from collections.abc import Mapping
from typing import Any, Final

from anvilmq_operator import conditions, model
from anvilmq_operator.conditions import DesiredCondition
from anvilmq_operator.reasons import Condition, Reason, Status

DEADLINE_MS: Final = 600_000


def waiting(
    resource: model.Resource, main: DesiredCondition, now_ms: int
) -> tuple[DesiredCondition, ...]:
    """Build the conditions of a resource that waits for its broker, a template or a CronJob."""
    due_ms = due_at_ms(resource.status)
    if was_exceeded(resource) or (due_ms is not None and now_ms >= due_ms):
        return exceeded(main)
    return conditions.waiting(main)


def exceeded(main: DesiredCondition) -> tuple[DesiredCondition, ...]:
    """Build the conditions of a resource that has waited too long."""
    reason = Reason.DEADLINE_EXCEEDED
    return (
        main,
        conditions.reconciling(active=False, reason=reason, message=main.message),
        DesiredCondition(Condition.STALLED, Status.TRUE, reason, main.message),
    )


def was_exceeded(resource: model.Resource) -> bool:
    """Return whether the current generation has waited too long. An edit gets a new deadline."""
    progress = conditions.find(resource.status, Condition.RECONCILING)
    is_current = progress.get("observedGeneration") == resource.generation
    return is_current and progress["reason"] == Reason.DEADLINE_EXCEEDED


def due_at_ms(status: Mapping[str, Any]) -> int | None:
    """Return the deadline of a resource that the operator is retrying, or else None."""
    progress = conditions.find(status, Condition.RECONCILING)
    since_ms = conditions.parse_ms(progress.get("lastTransitionTime"))
    if progress.get("reason") != Reason.RETRYING or since_ms is None:
        return None
    return since_ms + DEADLINE_MS


def with_ready_generation(resource: model.Resource, status: dict[str, Any]) -> dict[str, Any]:
    """Record the generation of a Broker or WorkerPool that is ready and has no change pending.

    The health check for Argo CD uses it to tell an outage from an edit that has not been applied.
    """
    progress = conditions.reason_of(status, Condition.RECONCILING)
    is_settled = progress in (Reason.DONE, Reason.RESIZING)
    is_stalled = conditions.is_true(status, Condition.STALLED)
    if conditions.is_true(status, Condition.READY) and is_settled and not is_stalled:
        return status | {"readyGeneration": resource.generation}
    return status
