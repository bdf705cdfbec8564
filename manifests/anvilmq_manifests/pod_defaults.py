"""Merges the pod of a step over the `podDefaults` of its FlowTemplate."""

import re
from typing import Any, Final

_KEYS: Final = {
    "env": "name",
    "volumes": "name",
    "imagePullSecrets": "name",
    "volumeMounts": "mountPath",
}
"""The lists in which a step's item replaces the default item with the same key. Other lists are
replaced whole.
"""
_VARIABLE: Final = re.compile(r"\$\$|\$\(([^()$]+)\)")


def merge(own: Any, default: Any, field: str = "") -> Any:
    """Return a pod template, or one of its fields, with the defaults filled in. Neither argument is
    modified.
    """
    if isinstance(own, dict) and isinstance(default, dict):
        return default | {
            name: merge(value, default.get(name), name) for name, value in own.items()
        }
    if not (_is_objects(own) and _is_objects(default)):
        return own
    if field == "initContainers":
        return _in_default_order(own, default)
    if field == "containers":
        # The step's containers come first, because the first one provides the result.
        unused = {str(item.get("name")): item for item in default}
        return [
            *(merge(item, unused.pop(str(item.get("name")), None)) for item in own),
            *unused.values(),
        ]
    if field in _KEYS:
        items = {str(item.get(_KEYS[field])): item for item in (*default, *own)}
        return _take_in_order(list(items), items) if field == "env" else list(items.values())
    return own


def without_mounts(value: Any, volume: str, field: str = "") -> Any:
    """Return a pod template, or one of its fields, without its mounts of a volume."""
    if isinstance(value, dict):
        return {name: without_mounts(item, volume, name) for name, item in value.items()}
    if not _is_objects(value):
        return value
    return [
        without_mounts(item, volume)
        for item in value
        if field != "volumeMounts" or item.get("name") != volume
    ]


def _in_default_order(own: list[Any], default: list[Any]) -> list[Any]:
    """Merge init containers. A new one goes after the default ones that the step lists before it,
    or else first.
    """
    positions = {str(item.get("name")): position for position, item in enumerate(default)}
    groups, last = [[], *([item] for item in default)], 0
    for item in own:
        if (position := positions.get(str(item.get("name")))) is None:
            groups[last].append(item)
        else:
            groups[position + 1][0], last = merge(item, default[position]), max(last, position + 1)
    return [item for group in groups for item in group]


def _take_in_order(names: list[str], variables: dict[str, Any]) -> list[Any]:
    """Remove and return these variables, each after those that it refers to, as Kubernetes
    requires.
    """
    ordered = []
    for name in names:
        if (variable := variables.pop(name, None)) is not None:
            ordered += [
                *_take_in_order(_VARIABLE.findall(str(variable.get("value"))), variables),
                variable,
            ]
    return ordered


def _is_objects(value: Any) -> bool:
    return isinstance(value, list) and all(isinstance(item, dict) for item in value)
