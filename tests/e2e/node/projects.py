"""Installs the packed client in a project outside the checkout."""

import atexit
import functools
import shutil
import tempfile
from pathlib import Path

from tests.e2e.node.commands import CLIENT, run

_INSTALL = ("npm", "install", "--ignore-scripts", "--prefer-offline", "--no-audit", "--no-fund")


@functools.cache
def _packed():
    """Return a temporary directory with the packages, and the names of their files."""
    directory = tempfile.TemporaryDirectory(dir=CLIENT / "build")
    atexit.register(directory.cleanup)
    # Skip the rebuild, because other tests are using the compiled files.
    pack = ("npm", "pack", "--silent", "--ignore-scripts", "--pack-destination", directory.name)
    return Path(directory.name), run(*pack, ".", "./bullmq", "./groupmq").split()


def copy_packages(directory):
    """Copy the packed client and the alias packages for BullMQ and GroupMQ to a directory, and
    return their names.
    """
    source, names = _packed()
    shutil.copytree(source, directory, dirs_exist_ok=True)
    return names


def install(directory, *packages, locked=True):
    """Create a project with the client, the alias packages for BullMQ and GroupMQ, and these other
    packages.
    """
    client, bullmq, groupmq = copy_packages(directory)
    (directory / "package.json").write_text("{}")
    if locked:
        # npm keeps the locked versions of the packages that it needs, which is faster than
        # resolving them again.
        shutil.copy(CLIENT / "package-lock.json", directory)
    run(
        *_INSTALL,
        f"./{client}",
        f"bullmq@file:./{bullmq}",
        f"groupmq@file:./{groupmq}",
        *packages,
        cwd=directory,
    )
    return directory
