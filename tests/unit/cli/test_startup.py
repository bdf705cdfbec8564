"""A command imports only what it needs, because imports take most of its time."""

import socket
import subprocess
import sys

import pytest

from anvilmq_cli import exits
from tests.support.environment import without_settings

PROBE = """
import atexit, sys
from {entry_point} import main

atexit.register(lambda: print(*sys.modules))
main()
"""
SUBJECTS = {"admin", "cronjobs", "flows", "jobs", "local", "queues", "schedules", "workers"}
SLOW_IMPORTS = {
    "anvilmq.app",
    "anvilmq_broker",
    "importlib.metadata",
    "prometheus_client",
    "pydantic",
    "rich",
    "yaml",
}


@pytest.fixture
def unreachable_url():
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"


def run(line, entry_point="anvilmq_cli.main", **variables):
    """Run a command in a new process, and return its exit code and the modules that it loaded."""
    process = subprocess.run(
        [sys.executable, "-c", PROBE.format(entry_point=entry_point), *line.split()],
        env=without_settings() | variables,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    return process.returncode, set(process.stdout.splitlines()[-1].split())


def subjects_in(modules):
    return {subject for subject in SUBJECTS if f"anvilmq_cli.{subject}" in modules}


@pytest.mark.parametrize(
    ("line", "subject"),
    [
        ("version", "admin"),
        ("add mail send", "jobs"),
        ("-o json job list --limit 5", "jobs"),
        ("queue list", "queues"),
        ("flow list", "flows"),
        ("schedule list", "schedules"),
        ("worker list", "workers"),
    ],
)
def test_command_loads_only_its_own_subject_and_no_slow_library(unreachable_url, line, subject):
    code, modules = run(line, ANVILMQ_URL=unreachable_url)
    assert code == exits.UNREACHABLE
    assert subjects_in(modules) == {subject}
    assert modules & SLOW_IMPORTS == set()


def test_plugin_loads_only_the_subject_of_its_command():
    code, modules = run("-n shop queue list --help", entry_point="anvilmq_cli.plugin.main")
    assert code == exits.SUCCESS
    assert subjects_in(modules) == {"queues"}
