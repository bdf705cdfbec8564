"""Finds the changes of `brokerDefaults` that would restart a broker, and so must wait for its turn.

A broker's workload records the values that it was rendered from. A field is *held* if its recorded
value differs from the operator's, and taking the operator's would change the pod.
"""

from collections.abc import Mapping
from functools import partial
from typing import Any, Final

import msgspec

from anvilmq_operator import model
from anvilmq_operator.plan.upgrades import proof
from anvilmq_operator.plan.upgrades.proof import Values
from anvilmq_operator.render import broker_pod
from anvilmq_operator.render import names as n

_MERGED: Final = ("commonLabels", "serviceAccount", "backup")
"""The fields that a Broker's own value can add to, instead of replacing."""
FIELDS: Final = (
    "imagePullPolicy",
    "imagePullSecrets",
    "resources",
    "tls",
    *_MERGED,
    *(f"podTemplate.{field.encode_name}" for field in msgspec.structs.fields(model.PodTemplate)),
)
"""The fields that reach the pod, except the image."""


def values_of(defaults: model.BrokerDefaults) -> Values:
    """Return the value of each of the FIELDS."""
    document = msgspec.to_builtins(defaults)
    return {path: _lookup(document, path) for path in FIELDS}


def with_values(defaults: model.BrokerDefaults, values: Values) -> model.BrokerDefaults:
    """Replace some of the defaults. Raises Malformed."""
    if not values:
        return defaults
    document = msgspec.to_builtins(defaults)
    for path, value in values.items():
        section, _, name = path.rpartition(".")
        parent = document[section] if section else document
        if value is None:
            parent.pop(name, None)
        else:
            parent[name] = value
    return model.parse(document, model.BrokerDefaults)


def encode(values: Values) -> str:
    """Serialize the values for an annotation or a status."""
    present = {path: value for path, value in values.items() if value is not None}
    return msgspec.json.encode(present, order="sorted").decode()


def decode(text: str) -> Values | None:
    """Reverse `encode`. Return None if the record is missing or damaged."""
    try:
        present = msgspec.json.decode(text, type=dict[str, Any])
        values = {path: present.get(path) for path in FIELDS}
        return values_of(with_values(model.BrokerDefaults(), values))
    except msgspec.DecodeError, model.Malformed:
        return None


def of_workload(workload: Mapping[str, Any] | None) -> Values | None:
    """Return the defaults that a workload was rendered from, or None if they are not known."""
    if workload is None:
        return None
    return decode((workload["metadata"].get("annotations") or {}).get(n.DEFAULTS, ""))


def overridden(spec: Mapping[str, Any]) -> list[str]:
    """Return the paths of the defaults that a Broker's spec replaces."""
    return [path for path in FIELDS if path not in _MERGED and _lookup(spec, path) is not None]


def held(
    broker: model.Resource, image: str, applied: Values, defaults: model.BrokerDefaults
) -> Values:
    """Return the `applied` values that a Broker must keep until its turn."""
    latest = values_of(defaults)
    result = {path: value for path, value in applied.items() if value != latest[path]}
    if not result:
        return {}
    render = partial(_try_pod_template, broker, image, defaults)
    if render(result) is None:
        # The Broker's own edit does not wait, and it inherits a location that only the latest
        # defaults have.
        result.pop("backup", None)
        if render(result) is None:
            return {}
    return proof.reaching_pod(result, render)


def effective(
    broker: model.Resource, image: str, defaults: model.BrokerDefaults
) -> model.EffectiveBroker:
    """Return what is needed to render a Broker's pod with this image. Raises Malformed."""
    spec = model.broker_spec(broker.spec, defaults, broker.key.namespace)
    return model.effective(msgspec.structs.replace(spec, image=image), defaults, image, "")


def _try_pod_template(
    broker: model.Resource, image: str, defaults: model.BrokerDefaults, values: Values
) -> dict[str, Any] | None:
    """Render the pod with these values in place of the defaults, or return None if invalid."""
    try:
        settings = effective(broker, image, with_values(defaults, values))
    except model.Malformed:
        return None
    return broker_pod.template(n.Names(broker.key.namespace, broker.uid), settings)


def _lookup(document: Mapping[str, Any], path: str) -> Any:
    section, _, name = path.rpartition(".")
    parent = (document.get(section) or {}) if section else document
    return parent.get(name)
