"""Runs GroupMQ on a private Redis server, for comparison. Dependencies are installed under build/."""

from __future__ import annotations

import functools
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from bench.broker import Server
from tests.support.broker_process import free_ports

_SOURCE = Path(__file__).resolve().parent
_BUILD = _SOURCE.parents[1] / "build"


class GroupMQ(Server):
    """A running Redis server. Reports label it "engine", like the process that owns AnvilMQ's database."""

    def __init__(self, pid: int, port: int, auto_batch: bool) -> None:
        self._pid = pid
        self.url = f"127.0.0.1:{port}"
        self.client_command = ("node", str(_client()), str(port), str(int(auto_batch)))

    def pids(self) -> dict[int, str]:
        return {self._pid: "engine"}


@contextmanager
def running(directory: Path, *, appendfsync: str, auto_batch: bool) -> Iterator[GroupMQ]:
    """Start Redis on a free loopback port, with an append-only file in `directory`."""
    (port,) = free_ports(1)
    settings = {"bind": "127.0.0.1", "port": str(port), "save": "", "appendonly": "yes", "appendfsync": appendfsync}
    command = [_redis_server(), *(part for name, value in settings.items() for part in (f"--{name}", value))]
    with subprocess.Popen(command, cwd=directory, stdout=subprocess.PIPE, text=True) as redis:
        try:
            if not any("Ready to accept connections" in line for line in redis.stdout or ()):
                raise RuntimeError(f"Redis exited with exit code {redis.wait()}")
            yield GroupMQ(redis.pid, port, auto_batch)
        finally:
            redis.terminate()


def versions() -> str:
    """Install the dependencies and describe their versions."""
    redis = subprocess.check_output([_redis_server(), "--version"], text=True).partition(" sha=")[0]
    script = "`GroupMQ ${require('./package.json').dependencies.groupmq} on Node.js ${process.version}`"
    return f"{subprocess.check_output(['node', '-p', script], cwd=_client().parent, text=True).strip()}, {redis}."


@functools.cache
def _client() -> Path:
    if not shutil.which("npm"):
        sys.exit("error: the comparison with GroupMQ needs npm; install Node.js 20 or newer")
    directory = shutil.copytree(_SOURCE, _BUILD / "groupmq", dirs_exist_ok=True)
    install = ["npm", "install", "--loglevel=error", "--ignore-scripts", "--no-audit", "--no-fund"]
    subprocess.run(install, cwd=directory, stdout=sys.stderr, check=True)
    return directory / "client.mjs"


def _redis_server() -> str:
    prefix = _BUILD / "redis"
    if installed := shutil.which("redis-server") or shutil.which(str(prefix / "bin/redis-server")):
        return installed
    if not shutil.which("micromamba"):
        sys.exit("error: the comparison with GroupMQ needs Redis; put redis-server or micromamba on PATH")
    subprocess.run(["micromamba", "create", "-qy", "-p", prefix, "-c", "conda-forge", "redis-server"], check=True)
    return str(prefix / "bin/redis-server")
