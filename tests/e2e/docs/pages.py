"""Follows the steps of a tutorial or a guide. `clients` are the shell's extra variables."""

import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.e2e.docs import snippets
from tests.e2e.docs.snippets import Shell, Snippet
from tests.support.broker_process import BrokerProcess, free_ports

_START_S = 30


def follow_tutorial(directory: Path, page: str, **clients: str) -> None:
    """Follow a page that starts its own broker."""
    grpc, http, api = (f"127.0.0.1:{port}" for port in free_ports(3))
    settings = {"ANVILMQ_GRPC_ADDRESS": grpc, "ANVILMQ_HTTP_ADDRESS": http, "ANVILMQ_URL": grpc}
    with Shell(directory, settings | clients) as shell:
        for snippet in snippets.read(page):
            if "localhost:8780" in snippet.text:
                _wait_ready(api, "healthz")
            _follow(shell, snippets.with_ports(snippet, grpc, http, api), http)


def follow_guide(directory: Path, page: str, **clients: str) -> None:
    """Follow a page that expects a running broker."""
    with broker_shell(directory, **clients) as shell:
        for snippet in snippets.read(page):
            _follow(shell, snippet, "")


def _follow(shell: Shell, snippet: Snippet, http: str) -> None:
    shell.follow(snippet)
    if snippet.title and snippet.text.startswith(("$ anvilmq-broker", "$ anvilmq dev")):
        _wait_ready(http)


def _wait_ready(http: str, probe: str = "readyz") -> None:
    end = time.monotonic() + _START_S
    while True:
        try:
            urllib.request.urlopen(f"http://{http}/{probe}", timeout=1).close()
            return
        except OSError as error:
            if isinstance(error, urllib.error.HTTPError):
                error.close()
            assert time.monotonic() < end, "the broker is not ready"
            time.sleep(0.05)


@contextmanager
def broker_shell(
    directory: Path, settings: dict[str, str] | None = None, **clients: str
) -> Iterator[Shell]:
    with (
        BrokerProcess(directory, settings=settings) as broker,
        Shell(directory, {"ANVILMQ_URL": broker.url} | clients) as shell,
    ):
        yield shell
