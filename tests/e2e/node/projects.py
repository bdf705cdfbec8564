"""Installs the packed client in a project outside the checkout."""

import atexit
import functools
import shutil
import tempfile
from pathlib import Path

from tests.e2e.docs import snippets
from tests.e2e.node.commands import CLIENT, run

_INSTALL = ("npm", "install", "--ignore-scripts", "--prefer-offline", "--no-audit", "--no-fund")


@functools.cache
def _packed(client):
    """Return a temporary directory with the packages, and the names of their files."""
    directory = tempfile.TemporaryDirectory()
    atexit.register(directory.cleanup)
    # Skip the rebuild, because other tests are using the compiled files.
    pack = ("npm", "pack", "--silent", "--ignore-scripts", "--pack-destination", directory.name)
    return Path(directory.name), run(*pack, ".", "./bullmq", "./groupmq", cwd=client).split()


def copy_packages(directory, client=CLIENT):
    """Copy the packed client and the alias packages for BullMQ and GroupMQ to a directory, and
    return their names.
    """
    source, names = _packed(client)
    shutil.copytree(source, directory, dirs_exist_ok=True)
    return names


def install(directory, *packages, locked=True, client=CLIENT):
    """Create a project with the client, the alias packages for BullMQ and GroupMQ, and these other
    packages.
    """
    archive, bullmq, groupmq = copy_packages(directory, client)
    (directory / "package.json").write_text("{}")
    if locked:
        # npm keeps the locked versions of the packages that it needs, which is faster than
        # resolving them again.
        shutil.copy(client / "package-lock.json", directory)
    run(
        *_INSTALL,
        f"./{archive}",
        f"bullmq@file:./{bullmq}",
        f"groupmq@file:./{groupmq}",
        *packages,
        cwd=directory,
    )
    return directory


def follow_guide(project, page, **variables):
    """Write the files of a guide in a project, and then run its commands."""
    blocks = snippets.read(page)
    commands = [
        command
        for block in blocks
        if block.language == "console"
        for command in snippets.commands(block)
    ]
    assert commands
    with snippets.Shell(project, variables) as shell:
        for block in blocks:
            if block.title:
                shell.write(block)
        for command in commands:
            shell.type(command)
