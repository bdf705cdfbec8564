"""Fixtures for the operator tests."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.unit.operator_.harness import Harness, running


@pytest.fixture
async def harness(tmp_path: Path) -> AsyncIterator[Harness]:
    """Run a cluster-wide operator."""
    async with running(tmp_path) as harness:
        yield harness
