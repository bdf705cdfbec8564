"""Gives each test a directory in which to run commands."""

import pytest

from tests.e2e.local.commands import Laptop


@pytest.fixture
def laptop(tmp_path):
    with Laptop(tmp_path) as started:
        yield started
