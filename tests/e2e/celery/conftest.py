"""Fixtures for the Celery tests."""

import pytest
from celery.result import AsyncResult

# A result that is collected after its Redis has stopped would otherwise keep trying to reconnect.
del AsyncResult.__del__


@pytest.fixture
def journal(tmp_path):
    """The path of a file to which tasks append what they did."""
    return str(tmp_path / "journal")
