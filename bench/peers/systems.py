"""Starts each of the compared systems in a directory of its own."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from bench.broker import Broker, Server
from bench.peers import install
from tests.support.broker_process import free_ports


class System(NamedTuple):
    """A server and a client library. `max_jobs` shortens the runs of a slow system."""

    title: str
    start: Callable[[Path], AbstractContextManager[Server]]
    max_jobs: int = sys.maxsize


class Redis(Server):
    """A running Redis server. Reports label it "engine", like the process that owns AnvilMQ's database."""

    def __init__(self, pid: int, url: str, library: str) -> None:
        self._pid = pid
        self.url = url
        self.client_command = _client_command(library, url)

    def pids(self) -> dict[int, str]:
        return {self._pid: "engine"}


def _with_node_client(directory: Path) -> Broker:
    install.node_client()
    broker = Broker(directory)
    broker.client_command = _client_command("anvilmq", broker.url)
    return broker


@contextmanager
def _on_redis(library: str, appendfsync: str, directory: Path) -> Iterator[Redis]:
    (port,) = free_ports(1)
    settings = {
        "bind": "127.0.0.1",
        "port": str(port),
        "save": "",
        "appendonly": "yes",
        "appendfsync": appendfsync,
        "maxmemory-policy": "noeviction",
    }
    command = [install.redis_server(), *(part for name, value in settings.items() for part in (f"--{name}", value))]
    with subprocess.Popen(command, cwd=directory, stdout=subprocess.PIPE, text=True) as redis:
        try:
            if not any("Ready to accept connections" in line for line in redis.stdout or ()):
                raise RuntimeError(f"Redis exited with exit code {redis.wait()}")
            yield Redis(redis.pid, f"127.0.0.1:{port}", library)
        finally:
            redis.terminate()


def _client_command(library: str, url: str) -> tuple[str, ...]:
    if library == "celery":
        return "env", f"PYTHONPATH={install.celery()}", sys.executable, "-m", "bench.peers.celery_client", url
    return "node", str(install.node_script()), library, url


OURS = ("python", "node")
SYSTEMS = {
    "python": System("AnvilMQ, Python", Broker),
    "node": System("AnvilMQ, Node.js", _with_node_client),
    "bullmq": System("BullMQ", partial(_on_redis, "bullmq", "everysec")),
    "bullmq-always": System("BullMQ, always", partial(_on_redis, "bullmq", "always")),
    "groupmq": System("GroupMQ", partial(_on_redis, "groupmq", "everysec")),
    "groupmq-always": System("GroupMQ, always", partial(_on_redis, "groupmq", "always")),
    "groupmq-batched": System("GroupMQ, autoBatch", partial(_on_redis, "groupmq-batched", "everysec")),
    "celery": System("Celery", partial(_on_redis, "celery", "everysec"), max_jobs=3_000),
}
