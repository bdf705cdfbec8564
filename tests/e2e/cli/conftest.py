"""Provides one broker per module and one working directory per test."""

from pathlib import Path

import pytest

from tests.e2e.cli.commands import Commands
from tests.support.broker_process import BrokerProcess


@pytest.fixture
def commands(broker: BrokerProcess, tmp_path: Path) -> Commands:
    return Commands(broker.url, tmp_path)
