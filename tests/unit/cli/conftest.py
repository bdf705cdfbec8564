"""Fixtures for the CLI tests."""

import functools

import pytest
import structlog

from tests.support.request_steps import Recorder
from tests.unit.cli.broker import Broker
from tests.unit.cli.local.trying import run_try
from tests.unit.cli.shell import Shell


@pytest.fixture
def broker():
    with Broker() as running:
        yield running


@pytest.fixture
def shell(broker, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return Shell(broker)


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Return a function that runs `anvilmq try` on some manifests, without a container engine."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/no-engine.sock")
    monkeypatch.setenv("ANVILMQ_URL", "localhost:1")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("COLUMNS", "80")
    # Start as a new process does, and keep the command's log level away from the other tests.
    structlog.reset_defaults()
    yield functools.partial(run_try, tmp_path)
    structlog.reset_defaults()


@pytest.fixture
def server():
    with Recorder() as recorder:
        yield recorder


@pytest.fixture
def job_id(broker):
    """Add a job."""
    return broker.add()
