"""Provides one broker per module and one working directory per test."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.cli.commands import Commands
from tests.support.broker_process import BrokerProcess


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    """A broker without authentication."""
    with BrokerProcess(tmp_path_factory.mktemp("broker")) as running:
        yield running


@pytest.fixture
def commands(broker: BrokerProcess, tmp_path: Path) -> Commands:
    return Commands(broker.url, tmp_path)
