"""A minimal HTTP/1.1 server for probes and metrics. It handles one request per connection."""

import asyncio
import contextlib
import json
import socket
from collections.abc import Awaitable, Callable, Mapping
from http import HTTPStatus
from typing import Final

_MAX_HEAD_BYTES: Final = 16_384
_TIMEOUT_S: Final = 10.0

Body = str | bytes | dict[str, object]
Response = tuple[int, Body]
"""An HTTP status code and a response body. A dictionary is sent as JSON."""
Page = Callable[[str], Awaitable[Response]]
"""A request handler, which receives the query string."""


class ProbeServer:
    """Serves a fixed set of paths."""

    def __init__(self, pages: Mapping[str, Page]) -> None:
        self._pages = pages
        self._server: asyncio.Server | None = None

    async def start(
        self, host: str, port: int, *, family: socket.AddressFamily = socket.AF_UNSPEC
    ) -> int:
        """Start listening and return the bound port. Raise OSError if the address is unavailable.

        If the host is a name such as localhost, the server binds each of its addresses in `family`.
        """
        if ":" in host:
            self._server = await asyncio.start_server(
                self._serve, sock=listen(host, port), limit=_MAX_HEAD_BYTES
            )
        else:
            self._server = await asyncio.start_server(
                self._serve, host, port, family=family, limit=_MAX_HEAD_BYTES
            )
        return int(self._server.sockets[0].getsockname()[1])

    def stop(self) -> None:
        """Stop accepting connections, if the server is running."""
        if self._server is not None:
            self._server.close()
            self._server = None

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError, TimeoutError, asyncio.IncompleteReadError):
            async with asyncio.timeout(_TIMEOUT_S):
                writer.write(await self._respond(reader))
                await writer.drain()
        writer.close()

    async def _respond(self, reader: asyncio.StreamReader) -> bytes:
        try:
            head = await reader.readuntil(b"\r\n\r\n")
            request_line, _, _ = head.decode("latin-1").partition("\r\n")
            method, target, _version = request_line.split(" ", 2)
        except ValueError, asyncio.LimitOverrunError:
            return _encode(400, "malformed request\n")
        if method not in ("GET", "HEAD"):
            return _encode(405, "GET and HEAD only\n")
        status, content = await self._get(target)
        return _encode(status, content, with_body=method == "GET")

    async def _get(self, target: str) -> Response:
        path, _, query_string = target.partition("?")
        if path not in self._pages:
            known_paths = ", ".join(self._pages)
            return 404, f"{known_paths}\n"
        return await self._pages[path](query_string)


def _encode(status: int, content: Body, *, with_body: bool = True) -> bytes:
    if isinstance(content, dict):
        content_type = "application/json"
        body = f"{json.dumps(content)}\n".encode()
    else:
        # The version identifies Prometheus's text format. Other clients ignore it.
        content_type = "text/plain; version=0.0.4; charset=utf-8"
        body = content.encode() if isinstance(content, str) else content
    head = (
        f"HTTP/1.1 {status} {HTTPStatus(status).phrase}\r\n"
        f"Content-Type: {content_type}\r\n"
        f"Content-Length: {len(body)}\r\n"
        "Connection: close\r\n\r\n"
    ).encode()
    return head + body if with_body else head


def listen(host: str, port: int) -> socket.socket:
    """Create a listening TCP socket. Raise OSError if the address is unavailable."""
    if ":" in host:
        # asyncio binds [::] for IPv6 only, but the kubelet may probe the pod's IPv4 address.
        return socket.create_server((host, port), family=socket.AF_INET6, dualstack_ipv6=True)
    return socket.create_server((host, port))
