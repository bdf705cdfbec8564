"""Applies `memoryGrowth`, which gives a container more memory after an out-of-memory kill.

The job's progress keeps the memory that each container had when it was last killed. The next pod's
memory is computed from that, and not from a count of kills. A kill that two runners both record
therefore counts once, and an edit of the manifest applies to the next attempt.
"""

import math
from collections.abc import Mapping
from decimal import Decimal
from typing import Any, Final

import msgspec

from anvilmq_manifests import quantities
from anvilmq_manifests.resources import GROUP
from anvilmq_manifests.specs import MemoryGrowth

GROWN: Final = f"{GROUP}/memory-growth"
"""Annotation of a pod that describes the memory which the growth gave to it."""
WHOLE_POD: Final = ""
"""Takes the place of a container's name for the resources that all containers share."""
_MEBIBYTE: Final = 1 << 20
_UNITS: Final = (("Gi", 1 << 30), ("Mi", _MEBIBYTE), ("G", 10**9), ("M", 10**6))


class Memory(msgspec.Struct, frozen=True):
    """A memory request and limit in bytes. Zero means that the value is not set."""

    request: int = 0
    limit: int = 0

    @property
    def size(self) -> int:
        """The amount that the maximum applies to."""
        return self.limit or self.request


type Kills = Mapping[str, Memory]
"""The memory that each container had when it was killed, by the container's name."""


def of_containers(pod: Mapping[str, Any], names: list[str]) -> dict[str, Memory]:
    """Return the memory of these containers, and of the whole pod if it has its own.

    `pod` is the real pod, so the result includes the defaults of a LimitRange.
    """
    holders = _holders(pod["spec"])
    memory = {name: _read(holders[name]) for name in names}
    shared = _read(pod["spec"])
    if memory and shared.size:
        memory[WHOLE_POD] = shared
    return memory


def grow(template: dict[str, Any], growth: MemoryGrowth, kills: Kills) -> None:
    """Raise the memory of the killed containers in a rendered pod template, and annotate it."""
    changes = []
    for name, holder in _holders(template["spec"]).items():
        if name not in kills:
            continue
        written = _read(holder)
        grown = _next(kills[name], growth)
        if grown.size <= written.size:
            continue  # The manifest asks for at least as much.
        request = max(grown.request, written.request)
        limit = grown.size if written.limit else grown.limit
        _write(holder, Memory(request, limit))
        changes.append(f"{_subject(name)} {_describe(Memory(request, limit))}")
    if changes:
        template["metadata"]["annotations"][GROWN] = f"memoryGrowth gave {', '.join(changes)}"


def describe_growth(template: Mapping[str, Any]) -> str:
    """Return what `grow` gave to a pod template, or an empty string if it changed nothing."""
    return str(template["metadata"].get("annotations", {}).get(GROWN, ""))


def describe_kills(kills: Kills, growth: MemoryGrowth) -> str:
    """Say how much memory the killed containers had, and how much a retry gets."""
    sizes = {name: memory for name, memory in kills.items() if memory.size}
    if not sizes:
        return "memoryGrowth needs a memory request or limit to start from"
    sentences = []
    for name, memory in sizes.items():
        next_size = _next(memory, growth).size
        if next_size > memory.size:
            outlook = f"a retry gets {_format(next_size)}"
        else:
            outlook = "memoryGrowth.max allows no more"
        sentences.append(f"{_subject(name)} had {_format(memory.size)}, and {outlook}")
    return "; ".join(sentences)


def _next(killed: Memory, growth: MemoryGrowth) -> Memory:
    """Return the memory for the next attempt. The request keeps its proportion to the limit."""
    if not killed.size:
        return killed
    multiplied = _round_up(Decimal(killed.size) * growth.factor_percent / 100)
    size = min(multiplied, math.ceil(quantities.parse(growth.max)))
    request = min(_round_up(Decimal(killed.request) * size / killed.size), size)
    return Memory(request, size if killed.limit else 0)


def _round_up(amount: Decimal) -> int:
    return math.ceil(amount / _MEBIBYTE) * _MEBIBYTE


def _holders(spec: dict[str, Any]) -> dict[str, dict[str, Any]]:
    """Return the parts of a pod's spec that can have resources, by name."""
    containers = [*(spec.get("initContainers") or ()), *spec["containers"]]
    return {container["name"]: container for container in containers} | {WHOLE_POD: spec}


def _read(holder: Mapping[str, Any]) -> Memory:
    resources = holder.get("resources") or {}
    request = (resources.get("requests") or {}).get("memory", 0)
    limit = (resources.get("limits") or {}).get("memory", 0)
    return Memory(math.ceil(quantities.parse(request)), math.ceil(quantities.parse(limit)))


def _write(holder: dict[str, Any], memory: Memory) -> None:
    resources = holder.get("resources") or {}
    for kind, amount in (("requests", memory.request), ("limits", memory.limit)):
        if amount:
            resources[kind] = (resources.get(kind) or {}) | {"memory": _format(amount)}
    holder["resources"] = resources


def _subject(name: str) -> str:
    return "the pod" if name == WHOLE_POD else f"container {name}"


def _describe(memory: Memory) -> str:
    if not memory.limit:
        return f"a memory request of {_format(memory.request)}"
    if not memory.request:
        return f"a memory limit of {_format(memory.limit)}"
    return f"a memory request of {_format(memory.request)} and a limit of {_format(memory.limit)}"


def _format(amount: int) -> str:
    """Write a number of bytes as a quantity, in the largest unit that divides it."""
    for suffix, unit in _UNITS:
        if amount % unit == 0:
            return f"{amount // unit}{suffix}"
    return str(amount)
