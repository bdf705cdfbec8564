"""Fixtures for the tests of restores."""

import pytest

from tests.unit.operator_.restores.cluster import Cluster


@pytest.fixture
async def cluster(harness):
    return await Cluster(harness).start()
