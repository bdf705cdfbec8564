"""The network namespace of the offline container engine. It has no route to the host or to any other network."""

import ctypes
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from tools.cluster import settings
from tools.cluster.commands import run

_NAMESPACE: Final = Path("/run/netns") / settings.CLUSTER_NAME
_CLONE_NEWNET: Final = 0x40000000


def create() -> None:
    """Create the namespace unless it exists."""
    if not _NAMESPACE.exists():
        run("ip", "netns", "add", _NAMESPACE.name)
    run("ip", "-netns", _NAMESPACE.name, "link", "set", "lo", "up")


def delete() -> None:
    """Delete the namespace if it exists."""
    if _NAMESPACE.exists():
        run("ip", "netns", "delete", _NAMESPACE.name)


@contextmanager
def entered() -> Iterator[None]:
    """Move this thread into the namespace. New threads and subprocesses inherit it.

    `ip netns exec` is not an alternative, because it hides the cgroup mounts that containers need.
    """
    with Path("/proc/thread-self/ns/net").open("rb") as original, _NAMESPACE.open("rb") as isolated:
        _setns(isolated.fileno())
        try:
            yield
        finally:
            _setns(original.fileno())


def _setns(descriptor: int) -> None:
    libc = ctypes.CDLL(None, use_errno=True)  # os.setns requires Python 3.12.
    if libc.setns(descriptor, _CLONE_NEWNET) != 0:
        errno = ctypes.get_errno()
        raise OSError(errno, f"cannot enter the network namespace: {os.strerror(errno)}")
