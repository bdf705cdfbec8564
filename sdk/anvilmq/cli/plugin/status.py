"""The `kubectl anvilmq status` command. It uses only the Kubernetes API, so it works while the broker is down."""

from __future__ import annotations

from typing import Any, Final

from anvilmq.cli import exits
from anvilmq.cli.context import Cli
from anvilmq.cli.output import tables
from anvilmq.cli.plugin.kubectl import Kubectl
from anvilmq.cli.plugin.tunnel import POD

_CLAIM: Final = "persistentvolumeclaim/data-anvilmq-0"
_EVENT_SUBJECTS: Final = {"broker/default", "statefulset/anvilmq", POD, _CLAIM}
_MAX_EVENTS: Final = 10


def print_status(cli: Cli, kubectl: Kubectl) -> int:
    """Print the state of the Broker and its objects, and return the exit code."""
    broker = kubectl.get("brokers.anvilmq.io/default")
    if not broker:
        raise kubectl.no_broker()
    conditions = broker.get("status", {}).get("conditions", [])
    fields = [
        ("Namespace", broker["metadata"]["namespace"]),
        *((condition["type"], _describe_condition(condition)) for condition in conditions),
        ("Conditions", "" if conditions else "none; check that the operator is running and watches this namespace"),
        ("Pod", _describe_pod(kubectl.get(POD, optional=True))),
        ("Volume", _describe_claim(kubectl.get(_CLAIM, optional=True))),
        ("Warnings", _recent_warnings(kubectl)),
    ]
    tables.print_details(cli.terminal, fields)
    ready = any(condition["type"] == "Ready" and condition["status"] == "True" for condition in conditions)
    return exits.SUCCESS if ready else exits.FAILED


def _describe_condition(condition: dict[str, str]) -> str:
    return f"{condition['status']} ({condition['reason']}) {condition.get('message', '')}".strip()


def _describe_pod(pod: dict[str, Any]) -> str:
    if not pod:
        return ""
    restarts = sum(container["restartCount"] for container in pod["status"].get("containerStatuses", ()))
    return f"{pod['status']['phase']}, {restarts} restarts, image {pod['spec']['containers'][0]['image']}"


def _describe_claim(claim: dict[str, Any]) -> str:
    if not claim:
        return ""
    return f"{claim['status']['phase']}, {claim['status'].get('capacity', {}).get('storage', 'not provisioned')}"


def _recent_warnings(kubectl: Kubectl) -> str:
    events = kubectl.get("events", "--field-selector=type=Warning", optional=True).get("items", [])
    lines = []
    for event in events:
        target = event["involvedObject"]
        if (subject := f"{target.get('kind')}/{target.get('name')}".lower()) in _EVENT_SUBJECTS:
            time = event.get("lastTimestamp") or event["metadata"]["creationTimestamp"]
            lines.append(f"{time} {subject}: {event.get('message', '')}")
    return "\n".join(sorted(lines)[-_MAX_EVENTS:])
