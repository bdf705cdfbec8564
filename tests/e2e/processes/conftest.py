"""Fixtures for the process tests."""

import pytest

from tests.support.broker_process import BrokerProcess


@pytest.fixture
def broker(tmp_path):
    """Provide a broker for the test to start, and stop it even if the test fails."""
    process = BrokerProcess(tmp_path)
    yield process
    process.stop()
