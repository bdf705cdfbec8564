"""Recognizes a broker that a ResourceQuota has left with no pod at all."""

from collections.abc import Mapping
from typing import Any, Final

from anvilmq_operator import conditions
from anvilmq_operator.errors import names_exceeded_quota
from anvilmq_operator.plan.brokers.broker import Observed
from anvilmq_operator.reasons import Condition

_CONTROLLER: Final = "kube-controller-manager"


def start_ms(observed: Observed, status: Mapping[str, Any]) -> int | None:
    """Return a time since which the broker has not served, or None if no quota keeps it down.

    `status` is the Broker's new status.
    """
    workload = observed.workload
    if workload is None or not workload["spec"].get("replicas"):
        return None
    has_pod = observed.serves or observed.pod is not None or bool(observed.replicas)
    if has_pod or not names_exceeded_quota(observed.warning):
        return None
    # The operator notices the outage late if it was drained too. The workload's status has not
    # changed since its last pod went, so the time of that write can be closer to the start.
    times = [
        entry.get("time")
        for entry in workload["metadata"].get("managedFields") or ()
        if entry.get("subresource") == "status" and entry.get("manager") == _CONTROLLER
    ]
    times.append(conditions.find(status, Condition.REACHABLE).get("lastTransitionTime"))
    return min(filter(None, map(conditions.parse_ms, times)), default=None)
