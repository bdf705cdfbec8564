"""Explains a missing broker or definition from the resources that should have created it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from anvilmq_cli.plugin.kubectl import Kubectl, find_condition, ready_condition

if TYPE_CHECKING:
    from anvilmq.errors import AnvilError

_KINDS: Final = {"SCHEDULER_NOT_FOUND": "JobScheduler", "TEMPLATE_NOT_FOUND": "FlowTemplate"}
_NEED_A_BROKER: Final = "brokers.anvilmq.io,jobschedulers.anvilmq.io,flowtemplates.anvilmq.io"


def pending_broker(kubectl: Kubectl) -> str | None:
    """Return advice if the namespace should have a broker, or None if it should not."""
    if not kubectl.get(_NEED_A_BROKER, optional=True).get("items"):
        return None
    return "the operator has not created it yet; try again in a minute, or run `kubectl anvilmq status`"


def broker_outage(kubectl: Kubectl) -> str:
    """Return why the Broker is not ready, or an empty string."""
    ready = ready_condition(kubectl.get("brokers.anvilmq.io/default", optional=True))
    return (
        f"{ready['reason']}: {ready.get('message', '')}" if ready.get("status") == "False" else ""
    )


def lost_data(kubectl: Kubectl) -> str:
    """Return why the Broker may have lost its data, or an empty string."""
    data = find_condition(kubectl.get("brokers.anvilmq.io/default", optional=True), "DataIntact")
    return data["message"] if data.get("status") == "False" else ""


def unapplied_resource(kubectl: Kubectl, error: AnvilError) -> str | None:
    """Return why the broker lacks the definition that an error names, or None if it has no
    resource.
    """
    from anvilmq.errors import CallError

    if not isinstance(error, CallError) or error.reason not in _KINDS:
        return None
    kind, name = _KINDS[error.reason], error.metadata.get("name")
    for resource in kubectl.get(f"{kind.lower()}s.anvilmq.io", optional=True).get("items", ()):
        if resource["metadata"]["name"] == name:
            ready, cause = ready_condition(resource), "the operator has not applied it yet"
            if ready.get("status") == "False":
                cause = f"{ready['reason']}: {ready['message']}"
            return f"{kind} {name!r} is not ready: {cause}"
    return None
