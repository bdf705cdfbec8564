"""HTTP connections to the API server. Each request uses the current token and CA."""

import contextlib
import io
import ssl
from collections.abc import AsyncIterator, Mapping
from typing import Final, NamedTuple

import aiohttp

from anvilmq_operator.clients import credentials
from anvilmq_operator.clients.proxies import proxy_for
from anvilmq_operator.errors import KubeError
from anvilmq_operator.settings import Access

TIMEOUT: Final = aiohttp.ClientTimeout(sock_connect=5, connect=10, sock_read=20, total=70)
"""`connect` also covers DNS and a proxy's tunnel. `total` ends a request whose body cannot be sent,
and is longer than the API server's own limit of 60 seconds.
"""
_KEEP_ALIVE_S: Final = 60
"""Shorter than the 90 seconds after which the API server closes an idle connection."""


class Response(NamedTuple):
    """A complete HTTP response."""

    status: int
    reason: str
    body: bytes


class Connection:
    """A pool of connections to the API server. It can be created before the event loop starts."""

    def __init__(self, access: Access) -> None:
        self._credentials = credentials.load(access)
        self._proxy = proxy_for(self._credentials.server, self._credentials.proxy)
        self._session: aiohttp.ClientSession | None = None

    async def request(
        self,
        method: str,
        path: str,
        query: Mapping[str, str],
        headers: Mapping[str, str],
        body: str | None,
    ) -> Response:
        """Send a request once, and read its response. Raises KubeError if there is no response."""
        authentication = await self._credentials.headers()
        try:
            async with self._open_session().request(
                method,
                self._credentials.server + path,
                params=query,
                headers={**headers, **authentication},
                # aiohttp sends a file in chunks, so a large object does not block the event loop.
                data=None if body is None else io.BytesIO(body.encode()),
                ssl=self._tls(),
                proxy=self._proxy,
                timeout=TIMEOUT,
                allow_redirects=False,
                middlewares=(_without_retry,),
            ) as response:
                return Response(response.status, response.reason or "", await response.read())
        except (aiohttp.ClientError, OSError) as error:
            raise _no_response(error) from None

    @contextlib.asynccontextmanager
    async def stream(
        self, path: str, query: Mapping[str, str], accept: str, idle_timeout_s: float
    ) -> AsyncIterator[aiohttp.StreamReader]:
        """Open a watch or a log. Like kopf's watches, it never uses a proxy.

        Raises:
            aiohttp.ClientError: The connection failed, or the response has an error status.
            TimeoutError: No data arrived for `idle_timeout_s`.
        """
        authentication = await self._credentials.headers()
        async with self._open_session().get(
            self._credentials.server + path,
            params=query,
            headers={"Accept": accept, **authentication},
            ssl=self._tls(),
            timeout=aiohttp.ClientTimeout(sock_connect=10, sock_read=idle_timeout_s),
            raise_for_status=True,
        ) as response:
            yield response.content

    async def close(self) -> None:
        """Close the connections."""
        if self._session is not None:
            await self._session.close()

    def _open_session(self) -> aiohttp.ClientSession:
        if self._session is None:
            self._session = aiohttp.ClientSession(
                # The pool has no limit, so that open streams never delay a request.
                connector=aiohttp.TCPConnector(limit=0, keepalive_timeout=_KEEP_ALIVE_S),
                headers={"Accept-Encoding": "identity"},
                cookie_jar=aiohttp.DummyCookieJar(),
                read_bufsize=1 << 15,
            )
        return self._session

    def _tls(self) -> ssl.SSLContext:
        try:
            return self._credentials.tls.context()
        except OSError as error:
            raise aiohttp.ClientConnectionError(f"cannot load the certificates: {error}") from None


async def _without_retry(
    request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType
) -> aiohttp.ClientResponse:
    """Hide a lost connection from aiohttp, which would repeat a GET or a DELETE."""
    try:
        return await send(request)
    except (aiohttp.ClientOSError, aiohttp.ServerDisconnectedError) as error:
        raise _no_response(error) from None


def _no_response(error: Exception) -> KubeError:
    reason = type(error).__name__
    return KubeError(0, reason, str(error) or reason)
