"""Compares desired manifests with live objects to avoid unnecessary writes."""

import json
from collections.abc import Mapping
from typing import Any, Final

from anvilmq_manifests import quantities
from anvilmq_operator.render.names import MANAGER, SPEC_HASH
from anvilmq_pods import parts

_KEYS: Final = ("uid", "mountPath", "containerPort", "name", "port")
"""Fields that identify items in Kubernetes lists, in order of preference."""


def differs(desired: Mapping[str, Any], live: Mapping[str, Any]) -> bool:
    """Return whether a desired field differs, or a live field is ours but no longer desired."""
    return _mismatches(desired, live) or _has_obsolete_fields(desired, live)


def with_spec_hash(manifest: Mapping[str, Any]) -> dict[str, Any]:
    """Annotate a manifest with a hash of its spec, so that `differs` notices every change of it.

    Kubernetes records the owner of an atomic field, such as `nodeSelector`, but not its contents.
    A key that we have removed from such a field would look like one of the server's defaults.
    """
    annotations = manifest["metadata"].get("annotations", {})
    annotations = annotations | {SPEC_HASH: parts.fingerprint(manifest["spec"])}
    return {**manifest, "metadata": manifest["metadata"] | {"annotations": annotations}}


def is_unchanged(before: Mapping[str, Any], after: Mapping[str, Any]) -> bool:
    """Return whether a write had no effect, which happens when a mutating webhook overrides the
    same fields again.
    """
    return _content(before) == _content(after)


def outcome(manifest: Mapping[str, Any], live: Mapping[str, Any]) -> str:
    """Return a hash of a manifest and its live object, which changes when either one is edited."""
    return parts.fingerprint([manifest, live["metadata"].get("uid"), _content(live)])


def _content(live: Mapping[str, Any]) -> list[Any]:
    """Return the parts of a live object that an apply can change."""
    metadata = [live["metadata"].get(name) for name in ("labels", "annotations", "ownerReferences")]
    fields = {name: value for name, value in live.items() if name not in ("metadata", "status")}
    return [metadata, fields]


def _mismatches(desired: Any, live: Any, is_quantity: bool = False) -> bool:
    if isinstance(desired, Mapping):
        return not isinstance(live, Mapping) or any(
            _mismatches(
                value, live.get(key), is_quantity or key in ("requests", "limits", "sizeLimit")
            )
            for key, value in desired.items()
            # The API server omits empty maps, lists and strings, so treat them as absent.
            if value not in ({}, [], "") or live.get(key)
        )
    if isinstance(desired, list):
        return not isinstance(live, list) or _list_mismatches(desired, live)
    if is_quantity and live is not None:
        return not _same_quantity(str(desired), str(live))
    return bool(desired != live)


def _list_mismatches(desired: list[Any], live: list[Any]) -> bool:
    key = _list_key(desired)
    if key is None:
        return len(desired) != len(live) or any(
            _mismatches(expected, actual) for expected, actual in zip(desired, live, strict=True)
        )
    live_by_key = {item.get(key): item for item in live if isinstance(item, Mapping)}
    return any(
        item[key] not in live_by_key or _mismatches(item, live_by_key[item[key]])
        for item in desired
    )


def _list_key(items: list[Any]) -> str | None:
    for key in _KEYS:
        if items and all(isinstance(item, Mapping) and key in item for item in items):
            return key
    return None


def _same_quantity(expected: str, actual: str) -> bool:
    if expected == actual:
        return True
    try:
        return quantities.parse(expected) == quantities.parse(actual)
    except ValueError:
        return False


def _has_obsolete_fields(desired: Mapping[str, Any], live: Mapping[str, Any]) -> bool:
    return _owns_more(_own_fields(live) or {}, desired)


def _own_fields(live: Mapping[str, Any]) -> Mapping[str, Any] | None:
    """Return the managedFields set of the operator's last apply, if the object has one."""
    for entry in live.get("metadata", {}).get("managedFields") or ():
        if (
            entry.get("manager") == MANAGER
            and entry.get("operation") == "Apply"
            and not entry.get("subresource")
        ):
            return entry.get("fieldsV1") or {}
    return None


def _owns_more(fields: Mapping[str, Any], desired: Any) -> bool:
    """Return whether a managedFields set contains a field that is not in `desired`."""
    for name, below in fields.items():
        kind, _, rest = name.partition(":")
        if kind == "f":
            if (
                not isinstance(desired, Mapping)
                or rest not in desired
                or _owns_more(below, desired[rest])
            ):
                return True
        elif kind == "k":
            keys = json.loads(rest)
            matches = (
                [item for item in desired if keys.items() <= item.items()]
                if isinstance(desired, list)
                else []
            )
            if not matches or _owns_more(below, matches[0]):
                return True
        elif kind == "v" and (not isinstance(desired, list) or json.loads(rest) not in desired):
            return True
    return False
