"""Finds out whether the operator is running. A stopped operator leaves every status unchanged,
however outdated.
"""

from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from anvilmq_cli.plugin.kubectl import Kubectl

_DEPLOYMENTS: Final = ("deployments", "--all-namespaces")
_WATCH_FLAG: Final = "--watch-namespace="
_MAX_DELAY: Final = timedelta(minutes=5)
"""A running operator writes a new resource's status, or a schedule's next time, well within this
time.
"""


def operator_problem(kubectl: Kubectl) -> str | None:
    """Return why no operator serves the namespace, an empty string if one does, or None if the user
    cannot tell.
    """
    with ThreadPoolExecutor() as executor:
        can_list = executor.submit(kubectl.can, "list", *_DEPLOYMENTS)
        served = kubectl.get("brokers.anvilmq.io,jobschedulers.anvilmq.io", optional=True)
    resources = served.get("items", [])
    if not can_list.result():
        return _neglect(resources)
    listing = kubectl.get(*_DEPLOYMENTS, "--selector=app.kubernetes.io/name=anvilmq-operator")
    namespaces = {resource["metadata"]["namespace"] for resource in resources}
    deployments = [
        deployment for deployment in listing.get("items", ()) if _watches(deployment, namespaces)
    ]
    if not deployments:
        return "no operator is installed for this namespace; install the chart, or add the namespace to watchNamespaces"
    if any(deployment.get("status", {}).get("readyReplicas") for deployment in deployments):
        return ""
    metadata = deployments[0]["metadata"]
    return f"Deployment {metadata['namespace']}/{metadata['name']} has no ready pod, so changes are not applied"


def _watches(deployment: dict[str, Any], namespaces: set[str]) -> bool:
    arguments = [
        arg
        for item in deployment["spec"]["template"]["spec"]["containers"]
        for arg in item.get("args", ())
    ]
    watched = {
        argument.removeprefix(_WATCH_FLAG)
        for argument in arguments
        if argument.startswith(_WATCH_FLAG)
    }
    return not watched or namespaces <= watched


def _neglect(resources: list[dict[str, Any]]) -> str | None:
    """Look for work that a running operator would have done, using only the namespace's own
    resources.
    """
    now = datetime.now(UTC)
    is_reachable = any(
        resource.get("status", {}).get("reason") == "Available" for resource in resources
    )
    for resource in resources:
        metadata, status = resource["metadata"], resource.get("status", {})
        if metadata.get("annotations", {}).get("anvilmq.io/reconcile") == "paused":
            continue
        if "conditions" not in status:
            due = metadata["creationTimestamp"]
        elif resource.get("spec", {}).get("concurrencyPolicy") in ("Forbid", "Replace"):
            continue  # Its next tick stays in the past while it waits for an earlier run.
        else:
            due = status.get("nextScheduleTime") if is_reachable else None
        if due and now - datetime.fromisoformat(due) > _MAX_DELAY:
            subject = f"{resource['kind']} {metadata['name']}"
            return f"{subject} has needed a status update since {due}; ask an administrator to check the operator"
    return None
