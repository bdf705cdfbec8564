"""Interprets the status of a Broker's pods and StatefulSet."""

import json
import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

from anvilmq_operator import conditions
from anvilmq_operator.reasons import Reason
from anvilmq_pods import pod_status

PERMANENT_FAILURES: Final[Mapping[str, Reason]] = {
    "SettingsInvalid": Reason.INVALID_SPEC,
    "TokensInvalid": Reason.INVALID_SPEC,
    "TlsInvalid": Reason.INVALID_SPEC,
    "DatabaseAuthFailed": Reason.DATABASE_AUTH_FAILED,
    "DatabaseUrlInvalid": Reason.DATABASE_UNUSABLE,
    "DatabaseUnsupported": Reason.DATABASE_UNUSABLE,
    "DatabasePooled": Reason.DATABASE_UNUSABLE,
    "DatabaseNotDurable": Reason.DATABASE_UNUSABLE,
    "DatabaseUnusable": Reason.DATABASE_UNUSABLE,
    "SchemaUpgradeFailed": Reason.DATABASE_UNUSABLE,
    "StoreMigrated": Reason.MIGRATION_REQUIRED,
    "MigrationIncomplete": Reason.MIGRATION_REQUIRED,
    "SchemaTooNew": Reason.DOWNGRADE_REFUSED,
    "DowngradeRefused": Reason.DOWNGRADE_REFUSED,
}
"""Maps the broker's permanent startup failures to condition reasons."""
_KILL_MARGIN_MS: Final = 60_000
_MAX_OUTPUT: Final = 600

Live = pod_status.Live
phase = pod_status.phase
describe_exit = pod_status.describe_exit


def ready_replicas(workload: Live | None) -> int:
    """Return the number of ready pods in a StatefulSet or Deployment."""
    return int(((workload or {}).get("status") or {}).get("readyReplicas") or 0)


def is_deleting(live: Live) -> bool:
    """Return whether the object is being deleted."""
    return "deletionTimestamp" in live["metadata"]


def deletion_start_ms(pod: Live) -> int | None:
    """Return the time one grace period before `deletionTimestamp`, or None if that is not set."""
    metadata = pod["metadata"]
    deadline_ms = conditions.parse_ms(metadata.get("deletionTimestamp"))
    grace_s: int = metadata.get("deletionGracePeriodSeconds", 0)
    return None if deadline_ms is None else deadline_ms - grace_s * 1_000


def addresses(pods: Iterable[Live], port: int) -> list[str]:
    """Return host:port for each pod that has an IP address."""
    ips = [ip for pod in pods if (ip := (pod.get("status") or {}).get("podIP"))]
    return [f"[{ip}]:{port}" if ":" in ip else f"{ip}:{port}" for ip in ips]


def serves(stateful_set: Live | None, pod: Live | None) -> bool:
    """Return whether the broker is accepting connections.

    A StatefulSet that was just recreated for a volume expansion has no status yet, so its pod is
    checked instead.
    """
    if ready_replicas(stateful_set):
        return True
    if stateful_set is None or pod is None:
        return False
    has_status = bool((stateful_set.get("status") or {}).get("observedGeneration"))
    desired_replicas = (stateful_set.get("spec") or {}).get("replicas", 1)
    if has_status or not desired_replicas:
        return False
    return pod_is_ready(pod)


def is_settled(stateful_set: Live | None) -> bool:
    """Return whether the StatefulSet has finished rolling out its current generation."""
    if stateful_set is None:
        return False
    status = stateful_set.get("status") or {}
    return bool(
        status.get("observedGeneration") == stateful_set["metadata"].get("generation")
        and status.get("currentRevision") == status.get("updateRevision")
        and status.get("replicas", 0) == stateful_set["spec"].get("replicas", 1)
    )


def is_stuck(pod: Live | None, stateful_set: Live | None) -> bool:
    """Return whether the pod is unready and has an outdated revision.

    The StatefulSet controller waits for such a pod to become ready instead of replacing it
    (kubernetes#67250).
    """
    if pod is None or stateful_set is None or is_deleting(pod) or pod_is_ready(pod):
        return False
    status = stateful_set.get("status") or {}
    if status.get("observedGeneration") != stateful_set["metadata"].get("generation"):
        return False
    revision = (pod["metadata"].get("labels") or {}).get("controller-revision-hash")
    return bool(status.get("updateRevision")) and revision != status["updateRevision"]


def pod_is_ready(pod: Live) -> bool:
    """Return whether the pod's Ready condition is True."""
    return _condition_states(pod).get("Ready") == "True"


def _condition_states(pod: Live) -> dict[str, str]:
    return {
        item.get("type"): item.get("status")
        for item in (pod.get("status") or {}).get("conditions") or ()
    }


def _is_marked_unreachable(pod: Live) -> bool:
    """Return whether Kubernetes has made the pod unready because its node stopped responding."""
    # The node controller changes only Ready, whereas the kubelet also changes ContainersReady.
    states = _condition_states(pod)
    is_marked = (states.get("Ready"), states.get("ContainersReady")) == ("False", "True")
    return is_marked and not pod["spec"].get("readinessGates")


def unreachable_cause(*candidates: Live | None) -> str:
    """Name the first pod whose node has stopped responding, or return an empty string."""
    for pod in candidates:
        if pod is not None and _is_marked_unreachable(pod):
            return f"node {pod['spec'].get('nodeName')} of pod {pod['metadata']['name']} is not responding"
    return ""


def lost_node(pod: Live | None, now_ms: int) -> str:
    """Return the name of the pod's node if it has stopped responding, or an empty string.

    This is inferred from the pod, because an operator that is limited to namespaces cannot read
    nodes.
    """
    if pod is None or phase(pod) in ("Succeeded", "Failed"):
        return ""
    # Kubernetes marks the pods of a lost node as unready, which reveals nothing if the pod was
    # unready already. So also treat the node as lost if the pod has outlived its deletion deadline,
    # because a working kubelet would have stopped the pod by then.
    deadline_ms = conditions.parse_ms(pod["metadata"].get("deletionTimestamp"))
    is_overdue = deadline_ms is not None and now_ms >= deadline_ms + _KILL_MARGIN_MS
    return (
        str(pod.get("spec", {}).get("nodeName", ""))
        if is_overdue or _is_marked_unreachable(pod)
        else ""
    )


def termination_reason(pod: Live | None) -> tuple[Reason | None, str]:
    """Return the reason and message for the broker's last exit, or (None, "") if there is none.

    The reason is None if the broker may recover without user action.
    """
    if pod is None or pod_is_ready(pod):
        # A container keeps its last termination message after it recovers.
        return None, ""
    for container in (pod.get("status") or {}).get("containerStatuses") or ():
        for state in (container.get("state") or {}, container.get("lastState") or {}):
            text = (state.get("terminated") or {}).get("message", "")
            report = last_record(text, "reason")
            if report is not None:
                reason, message = str(report.get("reason", "")), str(report.get("message", ""))
                mapped = PERMANENT_FAILURES.get(reason)
                return mapped, with_spec_fields(
                    message if mapped == reason else f"{reason}: {message}"
                )
    return None, ""


def last_exit(pod: Live, container_name: str) -> dict[str, Any]:
    """Return a container's latest termination. An injected sidecar can keep its pod running."""
    for container in (pod.get("status") or {}).get("containerStatuses") or ():
        if container.get("name", "") == container_name:
            states = (container.get(name, {}).get("terminated") for name in ("state", "lastState"))
            return next(filter(None, states), {})
    return {}


def with_spec_fields(message: str) -> str:
    """Replace the PostgreSQL settings in a broker's message with their Broker fields."""
    for setting, field in (("URL", "secretRef"), ("CA_FILE", "caSecretRef"), ("SCHEMA", "schema")):
        message = message.replace(f"ANVILMQ_POSTGRES_{setting}", f"spec.storage.postgres.{field}")
    return message


def describe_crash(container_name: str, terminated: Live) -> str:
    """Say how a container failed, with the end of its output."""
    output = " ".join(terminated.get("message", "").split())[-_MAX_OUTPUT:]
    summary = f"container {container_name} {describe_exit(terminated)}"
    return f"{summary}: {output}" if output else summary


def unready_cause(pod: Live | None) -> str:
    """Return how an unready container last crashed, or else why the pod is waiting."""
    waiting = waiting_reason(pod)
    if pod is None or (waiting and not waiting.startswith("CrashLoopBackOff")):
        return waiting
    for container in (pod.get("status") or {}).get("containerStatuses") or ():
        name = container.get("name", "")
        terminated = last_exit(pod, name)
        if terminated.get("exitCode") and not container.get("ready"):
            return describe_crash(name, terminated)
    return waiting


def waiting_reason(pod: Live | None) -> str:
    """Return the reason why the pod is waiting or unschedulable, or an empty string."""
    status = (pod or {}).get("status") or {}
    for container in status.get("containerStatuses") or ():
        if waiting := (container.get("state") or {}).get("waiting"):
            return ": ".join(
                part for part in (waiting.get("reason"), waiting.get("message")) if part
            )
    for item in status.get("conditions") or ():
        if item.get("type") == "PodScheduled" and item.get("status") == "False":
            return ": ".join(part for part in (item.get("reason"), item.get("message")) if part)
    return ""


def sample_warning(subject: str, denial: str) -> str:
    """Return the warning for a dry run that was refused while sample values stood in for `$(...)`
    references.
    """
    return (
        f"{subject}: a dry run with sample values for its references was refused, so real pods may be refused too: "
        f"{without_subject(denial)}"
    )


def without_subject(message: str) -> str:
    """Remove a pod's or Job's generated name from an API error, so that the message is stable."""
    return re.sub(
        r'^(Error creating: )?(Pod|pods|jobs\.batch) "[^"]*" is (invalid|forbidden): ', "", message
    )


def last_record(text: str, key: str) -> dict[str, Any] | None:
    """Find the last JSON line that has the key, in a log or a termination message."""
    for line in reversed(text.splitlines()):
        try:
            record = json.loads(line)
        except ValueError:
            continue
        if isinstance(record, dict) and key in record:
            return record
    return None
