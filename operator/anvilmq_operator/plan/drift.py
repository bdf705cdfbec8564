"""Whether an object differs from what it should be, so that nothing is written when nothing is to do. Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from decimal import Decimal
from typing import Any, Final

from anvilmq_operator.render.names import MANAGER

_KEYS: Final = ("uid", "mountPath", "containerPort", "name", "port")
"""Fields by which Kubernetes tells the entries of its lists apart, the most telling first."""
_QUANTITY: Final = re.compile(r"([0-9]*\.?[0-9]+)(m|k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei)?")
_FACTORS: Final[Mapping[str | None, Decimal]] = {
    None: Decimal(1),
    "m": Decimal("0.001"),
    **{unit: Decimal(1_000**power) for power, unit in enumerate("kMGTPE", 1)},
    **{f"{unit}i": Decimal(1_024**power) for power, unit in enumerate("KMGTPE", 1)},
}


def differs(wanted: Mapping[str, Any], live: Mapping[str, Any]) -> bool:
    """Whether a field that we render is other in the live object, or one that we once set is no longer rendered."""
    return _lacks(wanted, live) or _left_over(wanted, live)


def quantity(text: str) -> Decimal:
    """The number of a Kubernetes quantity such as 10Gi or 500m. Raises ValueError."""
    match = _QUANTITY.fullmatch(text)
    if match is None:
        raise ValueError(f"{text!r} is not a valid quantity; use a value such as 10Gi")
    return Decimal(match[1]) * _FACTORS[match[2]]


def _lacks(wanted: Any, live: Any, is_quantity: bool = False) -> bool:
    if isinstance(wanted, Mapping):
        return not isinstance(live, Mapping) or any(
            _lacks(value, live.get(key), is_quantity or key in ("requests", "limits", "sizeLimit"))
            for key, value in wanted.items()
            # What is empty is dropped by the API server, and means the same.
            if value not in ({}, []) or live.get(key)
        )
    if isinstance(wanted, list):
        return not isinstance(live, list) or _list_lacks(wanted, live)
    if is_quantity and live is not None:
        return not _same_quantity(str(wanted), str(live))
    return bool(wanted != live)


def _list_lacks(wanted: list[Any], live: list[Any]) -> bool:
    key = _list_key(wanted)
    if key is None:
        return len(wanted) != len(live) or any(_lacks(mine, theirs) for mine, theirs in zip(wanted, live, strict=True))
    there = {each.get(key): each for each in live if isinstance(each, Mapping)}
    return any(each[key] not in there or _lacks(each, there[each[key]]) for each in wanted)


def _list_key(items: list[Any]) -> str | None:
    for key in _KEYS:
        if items and all(isinstance(each, Mapping) and key in each for each in items):
            return key
    return None


def _same_quantity(mine: str, theirs: str) -> bool:
    if mine == theirs:
        return True
    try:
        return quantity(mine) == quantity(theirs)
    except ValueError:
        return False


def _left_over(wanted: Mapping[str, Any], live: Mapping[str, Any]) -> bool:
    for entry in live.get("metadata", {}).get("managedFields") or ():
        if entry.get("manager") == MANAGER and entry.get("operation") == "Apply" and not entry.get("subresource"):
            return _owns_more(entry.get("fieldsV1") or {}, wanted)
    return False


def _owns_more(fields: Mapping[str, Any], wanted: Any) -> bool:
    """Whether the set of fields names one that `wanted` does not have."""
    for name, below in fields.items():
        kind, _, rest = name.partition(":")
        if kind == "f":
            if not isinstance(wanted, Mapping) or rest not in wanted or _owns_more(below, wanted[rest]):
                return True
        elif kind == "k":
            keys = json.loads(rest)
            found = [each for each in wanted if keys.items() <= each.items()] if isinstance(wanted, list) else []
            if not found or _owns_more(below, found[0]):
                return True
        elif kind == "v" and (not isinstance(wanted, list) or json.loads(rest) not in wanted):
            return True
    return False
