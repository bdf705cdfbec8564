"""Starts a broker that two teams share."""

import pytest

from tests.unit.gateway.conftest import start
from tests.unit.isolation.teams import Team, authenticator

__all__ = ["start"]


@pytest.fixture
async def harness(start):
    return await start(authenticator=authenticator())


@pytest.fixture
def a(harness):
    return Team(harness, "team-a")


@pytest.fixture
def b(harness):
    return Team(harness, "team-b")
