"""A TCP proxy that puts a local server at the distance of another availability zone.

It runs in its own process, so that a busy benchmark client cannot add to the delay. Requests that
follow each other closely are in flight together, as they are on a network.
"""

import argparse
import asyncio
import select
import selectors
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import cast

from bench import usage


def add_latency_argument(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--latency-ms",
        type=float,
        default=1,
        help="delay of each round trip to PostgreSQL (default %(default)s)",
    )


class Proxy:
    """A running proxy, which listens on `port`."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process
        self.port = self._read_number()

    def round_trips(self) -> int:
        """Return how often the server has responded to a request, on all connections."""
        print(file=self._process.stdin, flush=True)
        return self._read_number()

    def cpu_s(self) -> float:
        return usage.cpu_s(self._process.pid)

    def _read_number(self) -> int:
        assert self._process.stdout is not None
        return int(self._process.stdout.readline())


@contextmanager
def delaying_proxy(port: int, delay_s: float) -> Iterator[Proxy]:
    """Forward connections to a local port, and delay each request."""
    command = [sys.executable, "-m", __name__, str(port), str(delay_s)]
    # The proxy exits when its standard input is closed.
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        yield Proxy(process)


class _PreciseSelector(selectors.EpollSelector):
    """Waits with `select`, because epoll rounds a timeout up to a whole millisecond."""

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if timeout:
            select.select([self], [], [], timeout)
            timeout = 0
        return super().select(timeout)


class _Socket(asyncio.Protocol):
    """Passes on the data that it receives, and then empty bytes when the connection ends."""

    def __init__(self, on_data: Callable[[bytes], None]) -> None:
        self._on_data = on_data

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        self._on_data(data)

    def connection_lost(self, exc: Exception | None) -> None:
        self._on_data(b"")

    def send(self, data: bytes) -> None:
        if not data:
            self.transport.close()
        elif not self.transport.is_closing():
            self.transport.write(data)


class _Relay:
    """Joins each client to its own connection to the server."""

    def __init__(self, port: int, delay_s: float) -> None:
        self.round_trips = 0
        self._port = port
        self._delay_s = delay_s

    async def serve(self, listener: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        while True:
            connection, _ = await loop.sock_accept(listener)
            await self._join(connection)

    async def _join(self, connection: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        awaits_response = False

        def on_request(data: bytes) -> None:
            nonlocal awaits_response
            awaits_response = True
            loop.call_later(self._delay_s, server.send, data)

        def on_response(data: bytes) -> None:
            nonlocal awaits_response
            if awaits_response:
                awaits_response = False
                self.round_trips += 1
            client.send(data)

        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        client = _Socket(on_request)
        server = _Socket(on_response)
        await loop.create_connection(lambda: server, "127.0.0.1", self._port)
        await loop.connect_accepted_socket(lambda: client, connection)


async def _serve(port: int, delay_s: float) -> None:
    """Print the proxy's port, and then the number of round trips for each line of input."""
    relay = _Relay(port, delay_s)
    with socket.create_server(("127.0.0.1", 0), backlog=500) as listener:
        listener.setblocking(False)
        print(listener.getsockname()[1], flush=True)
        async with asyncio.TaskGroup() as tasks:
            serving = tasks.create_task(relay.serve(listener))
            while await asyncio.to_thread(sys.stdin.readline):
                print(relay.round_trips, flush=True)
            serving.cancel()


if __name__ == "__main__":
    asyncio.run(
        _serve(int(sys.argv[1]), float(sys.argv[2])),
        loop_factory=lambda: asyncio.SelectorEventLoop(_PreciseSelector()),
    )
