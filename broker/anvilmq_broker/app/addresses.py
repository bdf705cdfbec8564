"""Reserves the gRPC port that the gateways share."""

import contextlib
import socket

from anvilmq_broker.app.settings import Address


class AddressTaken(Exception):
    """A listen address is unavailable, usually because another broker is using it."""


def reserve_address(address: Address) -> socket.socket:
    """Reserve the gRPC port by binding a socket without listening on it. Raises AddressTaken if it
    is in use.

    A first bind without SO_REUSEPORT checks that the port is free. Without that check, a second
    broker would silently receive a share of the connections.
    """
    family = socket.AF_INET6 if ":" in address.host else socket.AF_INET
    with contextlib.closing(_bound(address, family, shared=False)) as probe:
        port = probe.getsockname()[1]
    return _bound(Address(address.host, port), family, shared=True)


def _bound(address: Address, family: socket.AddressFamily, *, shared: bool) -> socket.socket:
    sock = socket.socket(family, socket.SOCK_STREAM)
    try:
        sock.setsockopt(
            socket.SOL_SOCKET, socket.SO_REUSEPORT if shared else socket.SO_REUSEADDR, 1
        )
        if family == socket.AF_INET6:
            # Accept IPv4 connections on [::] too, as gRPC does.
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        sock.bind((address.host, address.port))
    except OSError as error:
        sock.close()
        raise AddressTaken(
            f"ANVILMQ_GRPC_ADDRESS {address}: {error.strerror}; is another broker running?"
        ) from error
    return sock
