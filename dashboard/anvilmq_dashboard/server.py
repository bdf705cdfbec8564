"""Runs the dashboard's HTTP server on the caller's event loop."""

import asyncio
import ipaddress
import socket
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import Final

import uvicorn
from msgspec.structs import replace

from anvilmq.rpc.connection import Settings, Transport, create_transport
from anvilmq_common.tasks import essential
from anvilmq_dashboard.app import create_app
from anvilmq_dashboard.web.proxy import TrustedProxy
from anvilmq_dashboard.web.sessions import Sessions
from anvilmq_dashboard.web.shutdown import ShutdownMiddleware

DEFAULT_PORT: Final = 8780


def listen(host: str = "127.0.0.1", port: int | None = None) -> socket.socket:
    """Open the listening socket. Without a port, try the default one and then any free port."""
    if port is None:
        with suppress(OSError):
            return listen(host, DEFAULT_PORT)
    if host == "::" and not socket.has_dualstack_ipv6():
        host = "0.0.0.0"  # noqa: S104 - the caller asked for every interface
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    listener = socket.create_server((host, port or 0), family=family, dualstack_ipv6=host == "::")
    # Connections inherit this option. Without it, a small response waits 40 ms for the
    # acknowledgement of its headers.
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return listener


@asynccontextmanager
async def serve(
    listener: socket.socket,
    broker: Settings,
    *,
    allowed_hosts: Sequence[str] = (),
    allow_anonymous: bool = False,
    timeout_s: float | None = None,
    base_path: str = "",
    proxy: TrustedProxy | None = None,
    api: bool = False,
    log_url: str = "",
) -> AsyncIterator[str]:
    """Serve the dashboard until the context exits, and yield its URL.

    Args:
        broker: The connection settings. Their token is used only if `listener` has a loopback
            address. The yielded URL then signs the user in with that token.
        api: Whether to serve the HTTP API too. Its callers never get to use the token in `broker`.
        log_url: The template of a link to a log viewer.
    """

    def connect(token: str | None) -> Transport:
        """Connect to the broker with `token`. None uses the token in `broker`, and "" uses none."""
        if token is None:
            return create_transport(broker)
        return create_transport(replace(broker, token=token, token_file=None, user=""))

    is_loopback = ipaddress.ip_address(listener.getsockname()[0]).is_loopback
    with listener:
        # Report an unreadable token or certificate at startup, rather than on the first page.
        await connect(None if is_loopback else "").close()
        # Allowed hosts mean that a proxy forwards requests from other machines.
        has_only_local_users = is_loopback and not allowed_hosts and proxy is None
        sessions = Sessions(
            connect,
            allow_anonymous=allow_anonymous or has_only_local_users,
            timeout_s=timeout_s,
            proxy=proxy,
        )
        login_path = ""
        if is_loopback and (broker.token or broker.token_file):
            login_path = f"login?key={sessions.create_link_key()}"
        async with serve_sessions(
            listener, sessions, allowed_hosts, base_path, api=api, log_url=log_url
        ) as url:
            yield url + login_path


@asynccontextmanager
async def serve_sessions(
    listener: socket.socket,
    sessions: Sessions,
    allowed_hosts: Sequence[str] = (),
    base_path: str = "",
    *,
    api: bool = False,
    log_url: str = "",
) -> AsyncIterator[str]:
    """Serve the dashboard with the given broker connections, and yield its base URL."""
    app = ShutdownMiddleware(
        create_app(sessions, allowed_hosts, base_path, api=api, log_url=log_url)
    )
    config = uvicorn.Config(
        app,
        # Do not let uvicorn choose httptools, which drops the body of any request that has an
        # Upgrade header. Java's HttpClient sends that header.
        http="h11",
        log_config=None,
        access_log=False,
        server_header=False,
        lifespan="off",
        ws="none",
        # Ignore X-Forwarded-For. A trusted proxy is recognized by the connection's address, and
        # uvicorn would replace that address with the header's value.
        proxy_headers=False,
        # Keep idle connections open for longer than the 60 seconds for which load balancers
        # commonly reuse them. Reusing a closed connection would cause a 502.
        timeout_keep_alive=75,
        timeout_graceful_shutdown=10,
    )
    server = _EmbeddedServer(config)
    host, port = listener.getsockname()[:2]
    if ipaddress.ip_address(host).is_unspecified:
        host = "localhost"
    serving = asyncio.create_task(server.serve([listener]))
    try:
        with essential(serving):
            yield (
                f"http://[{host}]:{port}{base_path}/"
                if ":" in host
                else f"http://{host}:{port}{base_path}/"
            )
    finally:
        app.stop()
        server.should_exit = True
        await serving
        await sessions.close()


class _EmbeddedServer(uvicorn.Server):
    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Leave signals to the host program, which decides the order of shutdown."""
        yield
