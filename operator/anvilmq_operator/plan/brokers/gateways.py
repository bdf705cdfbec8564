"""Gives a new Broker one gateway while it has the default resources, so that it fits its request.

A Broker that an earlier operator created keeps its automatic number, which it may depend on. An
annotation on the headless Service tells them apart, because it is created before the workload
and outlives its replacements.
"""

from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from anvilmq_operator import model
from anvilmq_operator.render import names as n


def with_default(
    broker: model.EffectiveBroker, objects: Mapping[tuple[str, str], dict[str, Any]]
) -> model.EffectiveBroker:
    """Return the Broker with its default number of gateways. `objects` are its live objects."""
    service = objects.get(("Service", n.HEADLESS))
    if service is None:
        has_workload = ("StatefulSet", n.NAME) in objects or ("Deployment", n.NAME) in objects
        is_recent = not has_workload
    else:
        is_recent = n.DEFAULT_GATEWAYS in (service["metadata"].get("annotations") or {})
    return replace(broker, defaults_to_one_gateway=is_recent)
