"""Fixtures for the tests with real processes."""

import pytest

from tests.support.broker_process import BrokerProcess


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    """A broker without authentication, which the tests of one file share."""
    with BrokerProcess(tmp_path_factory.mktemp("broker")) as running:
        yield running
