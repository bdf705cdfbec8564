"""Shared fixtures for the SDK tests."""

from datetime import UTC, datetime

import pytest

from anvilmq import Anvil, testing
from tests.support.faulty_transport import FaultyTransport
from tests.unit.sdk.flows.sample_jobs import Jobs
from tests.unit.sdk.harness import SdkHarness


@pytest.fixture(autouse=True)
def fixed_start(monkeypatch):
    """Give every test environment the same `start`, so that schedules do not depend on the time of
    day.
    """
    monkeypatch.setattr(
        testing, "_current_time", lambda: datetime.fromtimestamp(testing.START_MS / 1_000, UTC)
    )


@pytest.fixture
async def transport():
    async with FaultyTransport() as transport:
        yield transport


@pytest.fixture
async def harness(transport):
    harness = SdkHarness(transport)
    yield harness
    await harness.client.adds.close()


@pytest.fixture
def app():
    return Anvil()


@pytest.fixture
def effects():
    return []


@pytest.fixture
def jobs() -> Jobs:
    return Jobs(strict_payloads=True)
