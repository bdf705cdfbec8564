"""Runs the example program that `make run` starts."""

import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import httpx
import pytest

from tests.e2e.docs.snippets import ROOT
from tests.support.environment import without_settings
from tests.support.waiting import wait_until

_COMMAND = [sys.executable, "-m", "examples.hello"]


@pytest.fixture
def hello(tmp_path: Path) -> Iterator[subprocess.Popen[str]]:
    with _start(tmp_path) as process:
        yield process


@contextmanager
def _start(tmp_path: Path) -> Iterator[subprocess.Popen[str]]:
    inherited = without_settings()
    for name in ("PYTHONSAFEPATH", "PYTHONUNBUFFERED"):
        inherited.pop(name, None)
    environment = inherited | {"TMPDIR": str(tmp_path)}
    process = subprocess.Popen(
        _COMMAND,
        cwd=ROOT,
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    try:
        yield process
    finally:
        process.kill()
        process.wait()
        assert process.stdout is not None
        process.stdout.close()


def _read_until(process: subprocess.Popen[str], pattern: str) -> str:
    """Return the output up to and including the first matching line."""
    output = ""
    assert process.stdout is not None
    for line in process.stdout:
        output += line
        if re.search(pattern, line):
            return output
    raise AssertionError(f"the program exited without printing {pattern!r}:\n{output}")


@pytest.mark.parametrize("sig", [signal.SIGINT, signal.SIGTERM])
def test_example_runs_jobs_and_cleans_up(
    hello: subprocess.Popen[str], sig: signal.Signals, tmp_path: Path
) -> None:
    first = _read_until(hello, r"shipment 6: box-600, box-601 shipped")
    if "customer-1: invoiced" not in first:
        first += _read_until(hello, "customer-1: invoiced")
    if "graph restock" not in first:
        first += _read_until(hello, "graph restock")
    assert "graph restock: ordered 2 products for 110 euros" in first
    assert re.findall(r"group customer-1: (authorized|charged|invoiced)", first)[:3] == [
        "authorized",
        "charged",
        "invoiced",
    ]
    assert re.search(r"Metrics: http://127\.0\.0\.1:\d+/metrics", first)
    dashboard = re.search(r"Dashboard: (\S+)", first)[1]
    assert "orders" in httpx.get(dashboard, trust_env=False, timeout=60).text
    children = _children(hello.pid)
    hello.send_signal(sig)
    assert hello.stdout is not None
    rest = hello.stdout.read()
    assert hello.wait(30) == 0, rest
    assert "Traceback" not in first + rest
    assert children
    assert not _parents().keys() & children
    assert list(tmp_path.iterdir()) == []


def test_two_examples_that_start_together_get_their_own_brokers(tmp_path: Path) -> None:
    with _start(tmp_path) as first, _start(tmp_path) as second:
        outputs = [_read_until(process, "order 1: packed") for process in (first, second)]
    assert len({re.search(r"Broker: +(\S+)", output)[1] for output in outputs}) == 2


def test_example_reaches_its_broker_without_the_proxy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.socket() as refusing_proxy:
        refusing_proxy.bind(("127.0.0.1", 0))
        monkeypatch.setenv("http_proxy", f"http://127.0.0.1:{refusing_proxy.getsockname()[1]}")
        monkeypatch.setenv("no_proxy", "")
        with _start(tmp_path) as process:
            assert "Dashboard: " in _read_until(process, "order 1: packed")


def test_example_cleans_up_when_stopped_during_startup(
    hello: subprocess.Popen[str], tmp_path: Path
) -> None:
    children = wait_until(lambda: _children(hello.pid), interval=0.01)
    hello.send_signal(signal.SIGTERM)
    assert hello.stdout is not None
    output = hello.stdout.read()
    assert hello.wait(30) == 0, output
    assert output == "Stopped the broker and removed its temporary data.\n"
    assert not _parents().keys() & children
    assert list(tmp_path.iterdir()) == []


def test_example_reports_a_killed_broker(hello: subprocess.Popen[str], tmp_path: Path) -> None:
    _read_until(hello, r"order 3: packed")
    [broker] = [pid for pid, parent in _parents().items() if parent == hello.pid]
    os.kill(broker, signal.SIGKILL)
    assert hello.stdout is not None
    rest = hello.stdout.read()
    assert hello.wait(30) == 1
    assert rest.splitlines()[-1] == "error: the broker stopped unexpectedly (signal 9)"
    # A killed broker can leave its socket behind, but the example removes the data directory.
    assert not list(tmp_path.glob("*/data"))


def _parents() -> dict[int, int]:
    """Return the parent of each process. macOS has no /proc."""
    lines = subprocess.check_output(
        ["ps", "-A", "-o", "pid=", "-o", "ppid="], text=True
    ).splitlines()
    return {int(pid): int(parent) for pid, parent in map(str.split, lines)}


def _children(pid: int) -> list[int]:
    """Return all descendants of a process."""
    parents, family = _parents(), [pid]
    for member in family:
        family += [child for child, parent in parents.items() if parent == member]
    return family[1:]
