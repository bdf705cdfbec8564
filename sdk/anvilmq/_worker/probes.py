"""Serves a worker's `/healthz`, `/readyz` and `/metrics` from the I/O loop, so probes fail if that loop hangs."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Callable
from typing import Final

from anvilmq import errors

MAX_REQUEST_BYTES: Final = 8 << 10
REQUEST_TIMEOUT_S: Final = 5.0

_PLAIN: Final = "text/plain; charset=utf-8"
_METRICS: Final = "text/plain; version=0.0.4; charset=utf-8"


class HttpServer:
    """A minimal HTTP server. After `start`, `address` contains the port that was bound.

    The liveness probe fails while `problem` returns a non-empty string.
    """

    def __init__(
        self,
        address: str,
        *,
        ready: Callable[[], bool],
        metrics: Callable[[], bytes],
        problem: Callable[[], str] = str,
    ) -> None:
        self._problem = problem
        self.address = address
        self._host, self._port = _split(address)
        self._ready = ready
        self._metrics = metrics
        self._server: asyncio.Server | None = None

    async def start(self) -> None:
        """Start listening, or raise SettingInvalid if the address cannot be bound."""
        try:
            self._server = await self._listen()
        except OSError as error:
            raise errors.SettingInvalid(
                "http", f"cannot listen on {self.address}: {error.strerror}"
            ) from error
        host = f"[{self._host}]" if ":" in self._host else self._host
        self.address = f"{host}:{self._server.sockets[0].getsockname()[1]}"

    async def _listen(self) -> asyncio.Server:
        if ":" not in self._host:
            return await asyncio.start_server(
                self._serve, self._host, self._port, limit=MAX_REQUEST_BYTES
            )
        # asyncio binds [::] for IPv6 only, but the kubelet may probe the pod's IPv4 address.
        listener = socket.create_server(
            (self._host, self._port), family=socket.AF_INET6, dualstack_ipv6=True
        )
        return await asyncio.start_server(self._serve, sock=listener, limit=MAX_REQUEST_BYTES)

    def stop(self) -> None:
        if self._server is not None:
            self._server.close()
            self._server = None

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(
            TimeoutError, OSError, asyncio.IncompleteReadError, asyncio.LimitOverrunError
        ):
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                head = await reader.readuntil(b"\r\n\r\n")
                writer.write(self._handle_request(head))
                await writer.drain()
        writer.close()

    def _handle_request(self, head: bytes) -> bytes:
        method, _, rest = head.partition(b" ")
        path = rest.split(b" ", 1)[0].split(b"?", 1)[0]
        if method not in {b"GET", b"HEAD"}:
            return _response("405 Method Not Allowed", b"GET and HEAD only\n")
        match path:
            case b"/healthz" if problem := self._problem():
                response = _response("503 Service Unavailable", f"{problem}\n".encode())
            case b"/healthz":
                response = _response("200 OK", b"ok\n")
            case b"/readyz" if self._ready():
                response = _response("200 OK", b"ok\n")
            case b"/readyz":
                response = _response(
                    "503 Service Unavailable", b"not connected to the broker, or shutting down\n"
                )
            case b"/metrics":
                response = _response("200 OK", self._metrics(), _METRICS)
            case _:
                response = _response("404 Not Found", b"/healthz, /readyz, /metrics\n")
        return response.partition(b"\r\n\r\n")[0] + b"\r\n\r\n" if method == b"HEAD" else response


def _response(status: str, body: bytes, content_type: str = _PLAIN) -> bytes:
    head = f"HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\nContent-Length: {len(body)}\r\nConnection: close\r\n\r\n"
    return head.encode() + body


def _split(address: str) -> tuple[str, int]:
    host, separator, port = address.rpartition(":")
    if not separator or not port.isdecimal() or int(port) >= 2**16:
        raise errors.SettingInvalid(
            "http", f"must be host:port, such as 0.0.0.0:8081, got {address!r}"
        )
    host = host.strip("[]")
    if host in ("", "::"):
        host = "::" if socket.has_dualstack_ipv6() else "0.0.0.0"  # noqa: S104 - all interfaces
    return host, int(port)
