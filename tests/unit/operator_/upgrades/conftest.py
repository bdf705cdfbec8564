"""Fixtures for the tests of upgrades."""

import pytest

from tests.unit.operator_.upgrades.fleet import Fleet


@pytest.fixture
def fleet(harness):
    return Fleet(harness)
