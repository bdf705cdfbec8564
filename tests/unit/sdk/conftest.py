"""Shared fixtures for the SDK tests."""

import pytest

from tests.support.faulty_transport import FaultyTransport
from tests.unit.sdk.harness import Harness


@pytest.fixture
async def transport():
    async with FaultyTransport() as transport:
        yield transport


@pytest.fixture
async def harness(transport):
    harness = Harness(transport)
    yield harness
    await harness.client.adds.close()
