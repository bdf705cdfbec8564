"""Fixtures for the engine tests."""

import pytest

from tests.unit.engine.rig import Rig


@pytest.fixture
async def rig():
    async with Rig() as rig:
        yield rig
