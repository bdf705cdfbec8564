"""Runs the code of earlier releases from the Git history."""

import os
import tomllib

from anvilmq import __version__
from tests.support import git_history
from tests.support.broker_process import BrokerProcess

PACKAGES = ("broker", "cli", "common", "dashboard", "proto", "sdk")
UNSUPPORTED_RELEASE = "bb9142bb"
"""Version 0.10.0."""


def extract(commit, directory):
    """Extract a release, and return the PYTHONPATH that selects it and its version."""
    git_history.extract(commit, directory)
    project = tomllib.loads((directory / "pyproject.toml").read_text())["project"]
    metadata = directory / f"sdk/anvilmq-{project['version']}.dist-info"
    metadata.mkdir(exist_ok=True)
    (metadata / "METADATA").write_text(f"Name: anvilmq\nVersion: {project['version']}\n")
    return os.pathsep.join(str(directory / package) for package in PACKAGES)


def process(commit, directory):
    """Return the broker of a release."""
    return BrokerProcess(directory, settings={"PYTHONPATH": extract(commit, directory)})


def data_writer(commit, directory):
    """Return the broker of an unsupported release, for a test of the data that it stores.

    It reports the current version, so that the current SDK can create that data.
    """
    broker = process(commit, directory)
    [metadata] = directory.glob("sdk/*.dist-info/METADATA")
    metadata.write_text(f"Name: anvilmq\nVersion: {__version__}\n")
    return broker
