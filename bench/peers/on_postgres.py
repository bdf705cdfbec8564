"""Starts AnvilMQ and Graphile Worker with empty tables on one PostgreSQL server."""

import functools
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from bench.broker import Broker, Server
from bench.peers import install
from tests.support import postgres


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


class _Graphile(_UsesPostgres):
    def __init__(self, url: str) -> None:
        self.url = url
        self.client_command = ("node", str(install.node_script()), "graphile", url)

    def pids(self) -> dict[int, str]:
        return {}


@contextmanager
def graphile(_directory: Path) -> Iterator[Server]:
    yield _Graphile(database_server().create_database())


@contextmanager
def broker_on_postgres(directory: Path) -> Iterator[Broker]:
    with database_server().schema() as url:
        broker = _PostgresBroker(directory)
        broker.settings |= {"ANVILMQ_STORE": "postgres", "ANVILMQ_POSTGRES_URL": url}
        with broker:
            yield broker
