"""Runs the brokers of earlier releases."""

import os

import pytest

from tests.support import git_history
from tests.support.broker_process import BrokerProcess

FIRST, SECOND = "88a466e", "b93a2b5"
PACKAGES = ("broker", "common", "proto", "sdk")


def extract(commit, directory):
    """Extract a release from the Git history, and return the PYTHONPATH that selects it."""
    git_history.extract(commit, directory)
    return os.pathsep.join(str(directory / package) for package in PACKAGES)


def process(commit, directory):
    """Return the broker of a release from the Git history."""
    return BrokerProcess(directory, settings={"PYTHONPATH": extract(commit, directory)})


@pytest.fixture(scope="module", params=[FIRST, SECOND])
def release(request, tmp_path_factory):
    with process(request.param, tmp_path_factory.mktemp(request.param)) as broker:
        yield request.param, broker.url
