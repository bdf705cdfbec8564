"""Finds the sockets of client connections, which gRPC does not expose. This works only on Linux."""

import ipaddress
import os
import socket
import struct
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

_BYTES_RECEIVED: Final = struct.Struct("128xQ")
"""The `tcpi_bytes_received` field of the kernel's `tcp_info` structure."""


def bytes_received(port: int) -> dict[str, int]:
    """Return the total bytes received on each connection to a local port, by gRPC's peer name."""
    totals = {}
    for source, connection in _connections(port):
        with suppress(OSError, struct.error):
            info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _BYTES_RECEIVED.size)  # type: ignore[attr-defined,unused-ignore]
            (totals[source],) = _BYTES_RECEIVED.unpack(info)
    return totals


def count_descriptors() -> int:
    """Return the number of open file descriptors, or 0 if it is unavailable."""
    try:
        return sum(1 for _ in os.scandir("/proc/self/fd"))
    except OSError:
        return 0


def count_connections(port: int) -> int:
    """Return the number of connections to a local port."""
    return sum(1 for _ in _connections(port))


def disconnect(port: int, sources: Collection[str]) -> None:
    """Shut down the named connections to a local port. gRPC then cancels their calls and frees
    their buffers.
    """
    for source, connection in _connections(port):
        if source in sources:
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)


def _connections(port: int) -> Iterator[tuple[str, socket.socket]]:
    for entry in Path("/proc/self/fd").glob("*"):
        with suppress(OSError):
            # Skip files, because closing a duplicate descriptor would release the process's locks
            # on them.
            if not entry.is_socket():
                continue
            # Use a duplicate, because gRPC's threads can close the descriptor and reuse its number
            # at any time.
            with socket.fromfd(int(entry.name), socket.AF_INET6, socket.SOCK_STREAM) as connection:
                address = connection.getsockname()
                if isinstance(address, tuple) and address[1] == port:
                    yield _peer_name(*connection.getpeername()[:2]), connection


def _peer_name(host: str, port: int) -> str:
    ipv4 = ipaddress.IPv6Address(host).ipv4_mapped if ":" in host else host
    return f"ipv4:{ipv4}:{port}" if ipv4 else f"ipv6:%5B{host}%5D:{port}"
