"""A minimal HTTP/1.1 server for the health probes, /metrics and /demand. It handles one request per connection."""

from __future__ import annotations

import asyncio
import contextlib
import json
import socket
from collections.abc import Awaitable, Callable
from typing import Final

from anvilmq_broker.app.settings import Address

_MAX_HEAD_BYTES: Final = 16_384
_TIMEOUT_S: Final = 10.0
_REASONS: Final = {
    200: "OK",
    400: "Bad Request",
    404: "Not Found",
    405: "Method Not Allowed",
    503: "Service Unavailable",
}

Body = str | dict[str, object]
Response = tuple[int, Body]
"""An HTTP status code and a response body. A dictionary is sent as JSON."""
Page = Callable[[str], Awaitable[Response]]
"""A request handler, which receives the query string."""


class Probes:
    """Serves a fixed set of paths. `start` and `stop` are idempotent."""

    def __init__(self, address: Address, pages: dict[str, Page]) -> None:
        self._address = address
        self._pages = pages
        self._server: asyncio.Server | None = None

    async def start(self) -> Address:
        """Start listening and return the bound address. Raises OSError if the address is unavailable."""
        if self._server is None:
            listener = listen(self._address)
            self._server = await asyncio.start_server(
                self._serve, sock=listener, limit=_MAX_HEAD_BYTES
            )
        return Address(self._address.host, self._server.sockets[0].getsockname()[1])

    async def stop(self) -> None:
        """Stop accepting connections."""
        if self._server is not None:
            self._server.close()
            self._server = None

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError, TimeoutError, asyncio.IncompleteReadError):
            async with asyncio.timeout(_TIMEOUT_S):
                status, content, with_body = await self._respond(reader)
                content_type, body = _encode(content)
                head = (
                    f"HTTP/1.1 {status} {_REASONS[status]}\r\ncontent-type: {content_type}\r\n"
                    f"content-length: {len(body)}\r\nconnection: close\r\n\r\n"
                )
                writer.write(head.encode() + (body if with_body else b""))
                await writer.drain()
        writer.close()

    async def _respond(self, reader: asyncio.StreamReader) -> tuple[int, Body, bool]:
        try:
            head = await reader.readuntil(b"\r\n\r\n")
            method, target, _ = head.split(b"\r\n", 1)[0].decode("ascii").split(" ")
        except (ValueError, asyncio.LimitOverrunError):
            return 400, "malformed request\n", True
        if method not in ("GET", "HEAD"):
            return 405, "only GET and HEAD are supported\n", True
        path, _, query_string = target.partition("?")
        page = self._pages.get(path)
        status, content = (404, "not found\n") if page is None else await page(query_string)
        return status, content, method == "GET"


def _encode(content: Body) -> tuple[str, bytes]:
    if isinstance(content, str):
        return "text/plain; version=0.0.4; charset=utf-8", content.encode()
    return "application/json", f"{json.dumps(content)}\n".encode()


def listen(address: Address) -> socket.socket:
    """Create a listening TCP socket. Raises OSError if the address is unavailable."""
    if ":" in address.host:
        # Accept IPv4 connections on [::] too. asyncio does not by default, but the kubelet may
        # probe an IPv4 address.
        return socket.create_server(
            (address.host, address.port), family=socket.AF_INET6, dualstack_ipv6=True
        )
    return socket.create_server((address.host, address.port))
