"""Fixtures for all unit tests."""

import pytest

from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.unit.engine.rig import Rig


@pytest.fixture
def clock() -> FakeClock:
    return FakeClock()


@pytest.fixture
def rng() -> SeededRandom:
    return SeededRandom()


@pytest.fixture
async def rig():
    async with Rig() as rig:
        yield rig


@pytest.fixture
async def worker(rig):
    """Provide a connected worker with credit for ten jobs."""
    return await rig.working()


@pytest.fixture
async def one_slot(rig):
    """Provide a connected worker with credit for one job."""
    return await rig.working(credit=1)
