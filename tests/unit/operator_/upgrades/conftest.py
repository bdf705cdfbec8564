"""Fixtures for the tests of upgrades."""

import pytest

from tests.unit.operator_.upgrades.fleet import Fleet


@pytest.fixture
def fleet(harness):
    return Fleet(harness)


@pytest.fixture
async def pair(fleet):
    """Provide a fleet with brokers in alpha and beta."""
    await fleet.create("alpha", "beta")
    return fleet
