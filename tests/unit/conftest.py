"""Fixtures for all unit tests."""

import pytest

from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom


@pytest.fixture
def clock() -> FakeClock:
    return FakeClock()


@pytest.fixture
def rng() -> SeededRandom:
    return SeededRandom()
