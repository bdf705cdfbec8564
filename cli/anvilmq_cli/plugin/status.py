"""The `kubectl anvilmq status` command. It uses only the Kubernetes API, so it works while the
broker is down.
"""

from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from anvilmq_cli import exits
from anvilmq_cli.context import Cli
from anvilmq_cli.output import tables
from anvilmq_cli.plugin.kubectl import Kubectl
from anvilmq_cli.plugin.operator_check import operator_problem
from anvilmq_cli.plugin.pools import pool_reports
from anvilmq_cli.plugin.tunnel import POD

_CLAIM: Final = "persistentvolumeclaim/data-anvilmq-0"
_EVENT_SUBJECTS: Final = {
    "broker/default",
    "statefulset/anvilmq",
    "deployment/anvilmq",
    POD,
    _CLAIM,
}
_PODS: Final = "--selector=app.kubernetes.io/name=anvilmq,anvilmq.io/broker=default"
_MAX_EVENTS: Final = 10
_STARTUP_WARNINGS: Final = {"Unhealthy", "FailedScheduling", "FailedMount", "FailedAttachVolume"}
"""These occur during a normal startup, so they are obsolete once the pod is ready."""
_UNKNOWN: Final = "unknown, because you cannot list Deployments in all namespaces"


def print_status(cli: Cli, kubectl: Kubectl) -> int:
    """Print the state of the Broker and its objects, and return the exit code."""
    # This request may show a login prompt, so the others wait for it.
    broker = kubectl.get("brokers.anvilmq.io/default")
    if not broker:
        raise kubectl.no_broker(operator_problem(kubectl))
    with ThreadPoolExecutor() as executor:
        problem_future = executor.submit(operator_problem, kubectl)
        pods_future = executor.submit(_find_pods, kubectl)
        pools_future = executor.submit(pool_reports, kubectl)
        claim_future = executor.submit(kubectl.get, _CLAIM, optional=True)
        events = kubectl.get("events", "--field-selector=type=Warning", optional=True)
    problem = problem_future.result()
    pods = pods_future.result()
    pools = pools_future.result()
    status = broker.get("status", {})
    conditions = status.get("conditions", [])
    notice_error = status.get("notice", {}).get("error", "")
    fields = [
        ("Namespace", broker["metadata"]["namespace"]),
        ("Operator", _UNKNOWN if problem is None else problem or "running"),
        *((condition["type"], _describe_condition(condition)) for condition in conditions),
        (
            "Conditions",
            ""
            if conditions
            else "none; check that the operator is running and watches this namespace",
        ),
        ("Backup", status.get("backup", {}).get("error", "")),
        ("Restore", _describe_restore(status.get("restore"))),
        ("Notices", notice_error),
        ("Store", status.get("store", "")),
        ("Leader", f"{status['leader']} (epoch {status['epoch']})" if "leader" in status else ""),
        *(("Pod", _describe_pod(pod)) for pod in pods),
        ("Volume", _describe_claim(claim_future.result())),
        *(("Pool", f"{pool.name}: {pool.summary}") for pool in pools),
        ("Warnings", _recent_warnings(events.get("items", []), pods)),
    ]
    tables.print_details(cli.terminal, fields)
    states = {condition["type"]: condition["status"] for condition in conditions}
    is_healthy = (
        states.get("Ready") == "True"
        and states.get("Stalled") != "True"
        and states.get("Reachable") != "False"
        and states.get("DataIntact") != "False"
    )
    return (
        exits.SUCCESS
        if is_healthy and not (problem or notice_error) and all(pool.is_ready for pool in pools)
        else exits.FAILED
    )


def _find_pods(kubectl: Kubectl) -> list[dict[str, Any]]:
    # A user who cannot list pods may still be allowed to read the broker's pod by name.
    pods = kubectl.get("pods", _PODS, optional=True).get("items") or [
        kubectl.get(POD, optional=True)
    ]
    return [pod for pod in pods if pod]


def _describe_condition(condition: dict[str, str]) -> str:
    return f"{condition['status']} ({condition['reason']}) {condition.get('message', '')}".strip()


def _describe_restore(restore: dict[str, Any] | None) -> str:
    return f"{restore['phase']} at {restore['time']}: {restore['message']}" if restore else ""


def _describe_pod(pod: dict[str, Any]) -> str:
    restarts = sum(
        container["restartCount"] for container in pod["status"].get("containerStatuses", ())
    )
    # An injected sidecar can come first.
    containers = pod["spec"]["containers"]
    broker = next((item for item in containers if item.get("name") == "broker"), containers[0])
    image = broker["image"]
    # A pod on a lost node keeps the phase Running.
    state = "Terminating" if "deletionTimestamp" in pod["metadata"] else pod["status"]["phase"]
    if state == "Running" and not _ready_since(pod):
        state = "Not ready"
    node = f", node {pod['spec']['nodeName']}" if "nodeName" in pod["spec"] else ""
    return f"{pod['metadata']['name']}: {state}, {restarts} restarts, image {image}{node}"


def _describe_claim(claim: dict[str, Any]) -> str:
    if not claim:
        return ""
    phase = "Terminating" if "deletionTimestamp" in claim["metadata"] else claim["status"]["phase"]
    return f"{phase}, {claim['status'].get('capacity', {}).get('storage', 'not provisioned')}"


def _ready_since(pod: dict[str, Any]) -> str:
    """Return the UTC timestamp at which the pod became ready, or an empty string if it is not
    ready.
    """
    for condition in pod["status"].get("conditions", ()):
        if condition["type"] == "Ready" and condition["status"] == "True":
            return condition.get("lastTransitionTime") or ""
    return ""


def _recent_warnings(events: list[dict[str, Any]], pods: list[dict[str, Any]]) -> str:
    ready_since = {f"pod/{pod['metadata']['name']}": _ready_since(pod) for pod in pods}
    subjects = _EVENT_SUBJECTS | ready_since.keys()
    lines = []
    for event in events:
        target = event["involvedObject"]
        if (subject := f"{target.get('kind')}/{target.get('name')}".lower()) in subjects:
            time = event.get("lastTimestamp") or event["metadata"]["creationTimestamp"]
            if event.get("reason") in _STARTUP_WARNINGS and time <= ready_since.get(subject, ""):
                continue
            lines.append(f"{time} {subject}: {event.get('message', '')}")
    return "\n".join(sorted(lines)[-_MAX_EVENTS:])
