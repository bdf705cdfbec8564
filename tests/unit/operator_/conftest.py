"""Fixtures for the operator tests."""

import functools
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from anvilmq.admin import Admin
from anvilmq_common import tokens_file
from tests.unit.operator_.harness import OperatorHarness, make_scheduler, running


@pytest.fixture(autouse=True)
def _skip_unused_tracebacks(monkeypatch):
    """The Kubernetes client formats a traceback for every 404, a fifth of these tests' time."""
    monkeypatch.setattr(
        "kubernetes.dynamic.exceptions.traceback", SimpleNamespace(format_tb=lambda _: [])
    )


@pytest.fixture(autouse=True)
def _parse_each_tokens_file_once(monkeypatch):
    """Every reconciliation of a Broker reads its tokens, and the YAML parser is slow."""
    monkeypatch.setattr(tokens_file, "_load", functools.cache(tokens_file._load))


@pytest.fixture
async def harness(tmp_path: Path) -> AsyncIterator[OperatorHarness]:
    """Run a cluster-wide operator."""
    async with running(tmp_path) as harness:
        yield harness


@pytest.fixture
async def admin(harness: OperatorHarness) -> Admin:
    """Make the Broker ready, and return a client of it."""
    await harness.broker_ready()
    return Admin(harness.link._loopback)


@pytest.fixture
async def ready(harness: OperatorHarness) -> OperatorHarness:
    """Provide the harness once its Broker is ready."""
    await harness.broker_ready()
    return harness


@pytest.fixture
async def scheduled(ready):
    """Provide the harness once the nightly scheduler is applied."""
    await ready.apply("JobScheduler", make_scheduler())
    return ready
