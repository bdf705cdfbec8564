"""Starts AnvilMQ and other job queues with empty tables on one PostgreSQL server."""

import functools
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import psycopg

from bench.broker import Broker, Server
from bench.delaying_proxy import Proxy
from bench.peers import install
from tests.support import postgres

VERSIONS: Final = {"procrastinate": "3.12.0", "dbos": "3.9.0"}


@functools.cache
def database_server() -> postgres.Server:
    server = postgres.Server()
    server.restart(max_connections=500)
    return server


class _UsesPostgres(Server):
    def cpu_s(self) -> dict[str, float]:
        postmaster, ticks = database_server().pid, 0
        for path in Path("/proc").glob("[0-9]*/stat"):
            with suppress(OSError):
                fields = path.read_text().rpartition(")")[2].split()
                if postmaster in (int(path.parent.name), int(fields[1])):
                    # User and system time, followed by that of the children that have exited.
                    ticks += sum(map(int, fields[11:15]))
        return super().cpu_s() | {"postgres": ticks / os.sysconf("SC_CLK_TCK")}


class _PostgresBroker(Broker, _UsesPostgres):
    pass


class _Library(_UsesPostgres):
    """A job queue whose clients use the database directly."""

    def __init__(self, url: str, client_command: tuple[str, ...]) -> None:
        self.url = url
        self.client_command = client_command

    def pids(self) -> dict[int, str]:
        return {}


@contextmanager
def graphile(_directory: Path) -> Iterator[Server]:
    url = database_server().create_database()
    yield _Library(url, ("node", str(install.node_script()), "graphile", url))


def python_packages(library: str) -> Path:
    """Install a library from `VERSIONS`, and return the directory to add to the import path."""
    return install.python_packages(library, f"{library}=={VERSIONS[library]}", "psycopg[binary]")


@contextmanager
def python_library(library: str, proxy: Proxy) -> Iterator[Server]:
    """Create the tables of a library from `VERSIONS`, whose clients connect through the proxy."""
    url = _through(proxy, database_server().create_database())
    path = f"PYTHONPATH={python_packages(library)}"
    command = ("env", path, sys.executable, "-m", "bench.peers.postgres_client", library, url)
    subprocess.run([*command, "setup"], check=True)
    yield _Library(url, command)


def analyze(library: Server) -> None:
    """Update the statistics of a library's tables, which autovacuum would do within a minute."""
    with psycopg.connect(library.url, autocommit=True) as connection:
        connection.execute("ANALYZE")


@contextmanager
def broker_on_postgres(
    directory: Path, proxy: Proxy | None = None, python: str = sys.executable
) -> Iterator[Broker]:
    with database_server().schema() as url:
        broker = _PostgresBroker(directory, python=python)
        broker.settings["ANVILMQ_STORE"] = "postgres"
        broker.settings["ANVILMQ_POSTGRES_URL"] = _through(proxy, url) if proxy else url
        with broker:
            yield broker


def _through(proxy: Proxy, url: str) -> str:
    return url.replace(f":{database_server().port}/", f":{proxy.port}/")
