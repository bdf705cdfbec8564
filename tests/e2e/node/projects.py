"""Installs the packed client in a project outside the checkout."""

from tests.e2e.node.commands import run

_INSTALL = ("npm", "install", "--ignore-scripts", "--prefer-offline", "--no-audit")


def install(directory, *packages):
    """Create a project with the client, the package that stands in for BullMQ, and these other packages."""
    # Skip the rebuild, because other tests are using the compiled files.
    client, alias = run("npm", "pack", "--ignore-scripts", "--pack-destination", directory, ".", "./bullmq").split()
    (directory / "package.json").write_text("{}")
    run(*_INSTALL, f"./{client}", f"bullmq@file:./{alias}", *packages, cwd=directory)
    return directory
