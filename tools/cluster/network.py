"""Network namespaces for private container engines. They have no route to the host or to any other
network.
"""

import ctypes
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from tools.cluster import settings
from tools.cluster.commands import run

_DIRECTORY: Final = Path("/run/netns")
_CLONE_NEWNET: Final = 0x40000000


def create(name: str = settings.CLUSTER_NAME) -> None:
    """Create the namespace unless it exists."""
    if not (_DIRECTORY / name).exists():
        run("ip", "netns", "add", name)
    run("ip", "-netns", name, "link", "set", "lo", "up")


def delete(name: str = settings.CLUSTER_NAME) -> None:
    """Delete the namespace if it exists."""
    if (_DIRECTORY / name).exists():
        run("ip", "netns", "delete", name)


@contextmanager
def entered(name: str = settings.CLUSTER_NAME) -> Iterator[None]:
    """Move this thread into the namespace. New threads and subprocesses inherit it.

    `ip netns exec` is not an alternative, because it hides the cgroup mounts that containers need.
    """
    with (
        Path("/proc/thread-self/ns/net").open("rb") as original,
        (_DIRECTORY / name).open("rb") as isolated,
    ):
        _setns(isolated.fileno())
        try:
            yield
        finally:
            _setns(original.fileno())


@contextmanager
def temporary(name: str) -> Iterator[None]:
    """Create a namespace and move this thread into it. Delete the namespace on exit."""
    create(name)
    try:
        with entered(name):
            yield
    finally:
        delete(name)


def _setns(descriptor: int) -> None:
    libc = ctypes.CDLL(None, use_errno=True)  # os.setns requires Python 3.12.
    if libc.setns(descriptor, _CLONE_NEWNET) != 0:
        errno = ctypes.get_errno()
        raise OSError(errno, f"cannot enter the network namespace: {os.strerror(errno)}")
