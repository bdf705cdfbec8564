"""Starts each of the compared systems in a directory of its own."""

import json
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from bench.broker import Broker, Server
from bench.peers import install, on_postgres
from bench.peers.workloads import MODES
from tests.support.broker_process import free_ports

_START_TIMEOUT_S = 120
_READY = re.compile("Ready to accept connections|Server is ready|Server startup complete")
_SINGLE = ("add", "blocking", "rate")
_BULK = (*_SINGLE, "bulk")


class System(NamedTuple):
    """A server and a client library. `max_jobs` shortens the runs of a slow system."""

    title: str
    start: Callable[[Path], AbstractContextManager[Server]]
    max_jobs: int = sys.maxsize
    modes: tuple[str, ...] = MODES
    is_fast_in_bulk: bool = False


class Peer(Server):
    """A running Redis or NATS server. Reports label it "engine", like the process that owns
    AnvilMQ's database.
    """

    def __init__(self, pid: int, url: str, library: str) -> None:
        self._pid = pid
        self.url = url
        self.client_command = _client_command(library, url)

    def pids(self) -> dict[int, str]:
        return {self._pid: "engine"}


def _with_node_client(library: str, directory: Path) -> Broker:
    install.node_client()
    broker = Broker(directory)
    broker.client_command = _client_command(library, broker.url)
    return broker


def of_checkout(checkout: Path, library: str) -> System:
    """Return another version's broker and client. `library` is "python" or a Node.js library."""

    def start(directory: Path) -> Broker:
        broker = Broker(directory, python=str(checkout / ".venv/bin/python"))
        if library != "python":
            script = install.node_client(checkout)
            broker.client_command = ("node", str(script), library, broker.url)
        return broker

    return System("The other checkout", start)


def _with_package(directory: Path) -> Broker:
    broker = Broker(directory)
    broker.settings.pop("ANVILMQ_LIBSQL_LIBRARY", None)
    return broker


def _with_stubs(directory: Path) -> Broker:
    broker = Broker(directory)
    broker.client_command = (sys.executable, "-m", "bench.peers.stub_client")
    return broker


def _on_redis(
    library: str, appendfsync: str | None, directory: Path
) -> AbstractContextManager[Server]:
    (port,) = free_ports(1)
    settings = {
        "bind": "127.0.0.1",
        "port": str(port),
        "save": "",
        "appendonly": "yes" if appendfsync else "no",
        "appendfsync": appendfsync or "no",
        "maxmemory-policy": "noeviction",
    }
    flags = [part for name, value in settings.items() for part in (f"--{name}", value)]
    return _serve([install.server("redis-server"), *flags], directory, port, library)


def _on_nats(sync_interval: str, directory: Path) -> AbstractContextManager[Server]:
    (port,) = free_ports(1)
    settings = {
        "listen": f"127.0.0.1:{port}",
        "jetstream": {"store_dir": ".", "sync_interval": sync_interval},
    }
    (directory / "nats.conf").write_text(json.dumps(settings))
    return _serve([install.server("nats-server"), "--config", "nats.conf"], directory, port, "nats")


@contextmanager
def _serve(command: list[str], directory: Path, port: int, library: str) -> Iterator[Server]:
    log = directory / "server.log"
    with (
        log.open("w") as output,
        subprocess.Popen(command, cwd=directory, stdout=output, stderr=output) as server,
    ):
        try:
            wait_ready(server, log)
            yield Peer(server.pid, f"127.0.0.1:{port}", library)
        finally:
            server.kill()


def wait_ready(server: subprocess.Popen[bytes], log: Path) -> None:
    deadline = time.monotonic() + _START_TIMEOUT_S
    while not _READY.search(log.read_text()):
        if server.poll() is not None or time.monotonic() > deadline:
            raise RuntimeError(f"{server.args!r} did not start:\n{log.read_text()}")
        time.sleep(0.02)


def _client_command(library: str, url: str) -> tuple[str, ...]:
    if library in ("celery", "dramatiq"):
        path = f"PYTHONPATH={install.redis_library(library)}"
        return "env", path, sys.executable, "-m", "bench.peers.blocking_client", library, url
    return "node", str(install.node_script()), library, url


OURS = ("python", "node")
SYSTEMS = {
    "python": System("AnvilMQ, Python", Broker),
    "node": System("AnvilMQ, Node.js", partial(_with_node_client, "anvilmq")),
    "package": System("AnvilMQ, libsql package", _with_package),
    "bullmq-layer": System(
        "AnvilMQ, BullMQ layer", partial(_with_node_client, "bullmq-layer"), modes=_BULK
    ),
    "groupmq-layer": System(
        "AnvilMQ, GroupMQ layer",
        partial(_with_node_client, "groupmq-layer"),
        modes=(*_SINGLE, "grouped"),
    ),
    "stubs": System("AnvilMQ, stubs only", _with_stubs, 5_000, ("add", "rate")),
    "bullmq": System("BullMQ", partial(_on_redis, "bullmq", "everysec"), modes=(*_BULK, "flow")),
    "bullmq-always": System(
        "BullMQ, always", partial(_on_redis, "bullmq", "always"), modes=(*_BULK, "flow")
    ),
    **{
        key: System(title, partial(_on_redis, library, appendfsync), modes=(*_SINGLE, "grouped"))
        for key, title, library, appendfsync in (
            ("groupmq", "GroupMQ", "groupmq", "everysec"),
            ("groupmq-always", "GroupMQ, always", "groupmq", "always"),
            ("groupmq-batched", "GroupMQ, autoBatch", "groupmq-batched", "everysec"),
        )
    },
    "graphile": System("Graphile Worker", on_postgres.graphile, 3_000, _BULK, is_fast_in_bulk=True),
    "nats": System("NATS JetStream", partial(_on_nats, "2m"), modes=_BULK),
    "nats-always": System("NATS JetStream, always", partial(_on_nats, "always"), 5_000, _BULK),
    "celery": System(
        "Celery", partial(_on_redis, "celery", "everysec"), 3_000, ("add", "blocking")
    ),
    "celery-always": System(
        "Celery, always", partial(_on_redis, "celery", "always"), 3_000, ("add", "blocking")
    ),
    "celery-default": System(
        "Celery, no log", partial(_on_redis, "celery", None), 3_000, ("add", "blocking")
    ),
    "dramatiq": System(
        "Dramatiq", partial(_on_redis, "dramatiq", "everysec"), 3_000, ("add", "blocking")
    ),
}
