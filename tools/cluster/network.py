"""Network namespaces for private container engines. They have no route to the host or to any other
network.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from tools.cluster import settings
from tools.cluster.commands import run

_DIRECTORY: Final = Path("/run/netns")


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
        os.setns(isolated, os.CLONE_NEWNET)
        try:
            yield
        finally:
            os.setns(original, os.CLONE_NEWNET)


@contextmanager
def temporary(name: str) -> Iterator[None]:
    """Create a namespace and move this thread into it. Delete the namespace on exit."""
    create(name)
    try:
        with entered(name):
            yield
    finally:
        delete(name)
