"""Decides which workers of a pool give their share of a quota to a broker that has no pod."""

from collections.abc import Sequence

import msgspec

from anvilmq_operator import conditions
from anvilmq_operator.plan.pods import Live


class Decision(msgspec.Struct, frozen=True):
    """The largest size that the pool may have, and the pods to delete before it shrinks.

    A ReplicaSet prefers to stop pods that share a node, whatever their age. It could therefore
    stop a busy worker if it had to choose.
    """

    max_replicas: int
    idle_workers: tuple[Live, ...] = ()


def decide(deployment: Live, workers: Sequence[Live], outage_ms: int) -> Decision:
    """Keep only the workers that have run since before the outage, as no other can have a job."""
    idle = tuple(worker for worker in workers if not _has_run_since(worker, outage_ms))
    kept = len(workers) - len(idle)
    status = deployment.get("status") or {}
    is_rolling_out = status.get("updatedReplicas", 0) < status.get("replicas", 0)
    if kept and is_rolling_out:
        # Kubernetes would shrink each revision in proportion, and so could stop a busy worker.
        return Decision(deployment["spec"]["replicas"])
    return Decision(kept, idle)


def _has_run_since(worker: Live, at_ms: int) -> bool:
    for container in (worker.get("status") or {}).get("containerStatuses") or ():
        running = (container.get("state") or {}).get("running") or {}
        started_ms = conditions.parse_ms(running.get("startedAt"))
        if started_ms is not None and started_ms < at_ms:
            return True
    return False
