"""Summarizes the WorkerPools in a namespace."""

from typing import Any

from anvilmq_cli.context import PoolReport
from anvilmq_cli.plugin.kubectl import Kubectl, find_condition, ready_condition


def pool_reports(kubectl: Kubectl) -> list[PoolReport]:
    """Describe each pool. The list is empty if the user cannot read pools."""
    return [
        _report(pool)
        for pool in kubectl.get("workerpools.anvilmq.io", optional=True).get("items", ())
    ]


def _report(pool: dict[str, Any]) -> PoolReport:
    name, status = pool["metadata"]["name"], pool.get("status", {})
    namespace = pool["metadata"]["namespace"]
    ready = ready_condition(pool)
    if not ready or status["observedGeneration"] != pool["metadata"]["generation"]:
        summary = "the operator has not applied the latest spec"
        return PoolReport(name, summary, is_ready=False, namespace=namespace)
    parts = [ready["reason"], f"{status['workers']} replicas ready"]
    if "demand" in status:
        parts.append(f"{status['activeJobs']} active, demand {status['demand']}")
    summary = ": ".join(filter(None, (", ".join(parts), ready["message"])))
    upgrade = find_condition(pool, "UpToDate")
    if upgrade.get("status") == "False":
        summary += f"; {upgrade['reason']}: {upgrade['message']}"
    has_failed_upgrade = upgrade.get("reason") == "UpgradeFailed"
    is_ready = ready["status"] == "True" and not has_failed_upgrade
    return PoolReport(name, summary, is_ready, namespace)
