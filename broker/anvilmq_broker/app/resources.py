"""Chooses the default number and size of the gateways from the broker's CPU and memory limits."""

import math
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

MAX_GATEWAYS: Final = 4
"""All gateways share one single-threaded engine, so a larger node should not get more of them."""
RESERVED_BYTES: Final = 256 << 20
"""Memory set aside for the engine and the supervisor."""
GATEWAY_BYTES: Final = 256 << 20
"""Memory budgeted for each gateway, which is also the lowest default for its memory limit."""
MAX_GATEWAY_BYTES: Final = 64 << 30
_UNLIMITED_BYTES: Final = 1 << 62
"""Cgroup v1 reports at least this much if there is no limit."""


def default_gateways(root: Path = Path("/")) -> int:
    """Return the number of gateways that fit, leaving one CPU for the engine.

    Args:
        root: The directory that contains `proc` and `sys`.
    """
    if sys.platform != "linux":
        # Other kernels do not spread connections among the sockets that share a port.
        return 1
    bounds = [MAX_GATEWAYS, len(os.sched_getaffinity(0)) - 1]
    for cgroup in _cgroups(root, "cpu"):
        match _read_limit(cgroup, "cpu.max") or _read_limit(
            cgroup, "cpu.cfs_quota_us", "cpu.cfs_period_us"
        ):
            case [quota, period]:
                bounds.append(math.ceil(quota / period) - 1)
    if limit := _memory_limit(root):
        bounds.append((limit - RESERVED_BYTES) // GATEWAY_BYTES)
    return max(1, min(bounds))


def default_gateway_memory(gateways: int, root: Path = Path("/")) -> int:
    """Return each gateway's share of the container's memory in bytes, at least GATEWAY_BYTES."""
    limit = _memory_limit(root)
    # The engine's memory also grows with the number of clients.
    share = (limit - max(RESERVED_BYTES, limit // 4)) // gateways
    return min(MAX_GATEWAY_BYTES, max(GATEWAY_BYTES, share))


def has_memory_limit(root: Path = Path("/")) -> bool:
    """Return whether the broker runs under a cgroup memory limit."""
    return _memory_limit(root) > 0


def _memory_limit(root: Path) -> int:
    """Return the tightest cgroup memory limit, or 0 if there is none."""
    limits: list[int] = []
    for cgroup in _cgroups(root, "memory"):
        limits += _read_limit(cgroup, "memory.max") or _read_limit(cgroup, "memory.limit_in_bytes")
    return min((limit for limit in limits if limit < _UNLIMITED_BYTES), default=0)


def _cgroups(root: Path, controller: str) -> Iterator[Path]:
    """Yield the directories of this process's cgroup and its ancestors, whose limits also apply."""
    for line in _read(root / "proc/self/cgroup").splitlines():
        _, controllers, name = line.split(":", 2)
        # Cgroup v1 has a hierarchy per controller. Cgroup v2 has a single one, listed without
        # controllers.
        if not controllers or controller in controllers.split(","):
            mount = root / "sys/fs/cgroup" / (controller if controllers else "")
            path = Path(name.lstrip("/"))
            yield from (mount / level for level in (path, *path.parents))


def _read_limit(cgroup: Path, *files: str) -> list[int]:
    """Return the numbers in the files, or [] if they are missing or unlimited ("max" or -1)."""
    words = [word for file in files for word in _read(cgroup / file).split()]
    return [int(word) for word in words] if all(word.isdecimal() for word in words) else []


def _read(path: Path) -> str:
    try:
        return os.fsdecode(path.read_bytes())
    except OSError:
        return ""
