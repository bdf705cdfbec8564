"""Sends an HTTP request for each attempt."""

import contextlib
import urllib.request
from collections.abc import Awaitable, Callable, Collection, Mapping
from datetime import UTC, datetime, timedelta
from email.utils import parsedate_to_datetime
from typing import Final
from urllib.parse import urlsplit

import aiohttp

from anvilmq import errors
from anvilmq.context import Job
from anvilmq.outcomes import HandlerFailed, Release
from anvilmq_handlers import request_parts
from anvilmq_handlers.output import ResultBuffer, with_detail

CONNECT_TIMEOUT_S: Final = 30
MAX_RETRY_AFTER_S: Final = 7 * 86_400
"""The longest delay that the broker accepts."""
MAX_HOLD_S: Final = 600
"""The longest time for which one 429 response holds a queue.

The job that received the response can be delayed for longer.
"""
_RETRIED: Final = frozenset({408, 425, *range(500, 600)})
_MAX_HEADER_BYTES: Final = 64 << 10
_MIN_SECRET_LENGTH: Final = 16


def proxy_for(url: str) -> str | None:
    """Return the proxy that the environment selects.

    aiohttp's trust_env is not used, because it would also add credentials from .netrc.
    """
    parts = urlsplit(url)
    return (
        None
        if urllib.request.proxy_bypass(parts.hostname or "")
        else urllib.request.getproxies().get(parts.scheme)
    )


class HttpHandler:
    """Sends the payload to a URL. The body of a 2xx response is the result.

    Args:
        url: The URL of every request, or a function that returns a secret one. Errors show only
            the host of the former, and nothing of the latter.
        headers: Returns additional headers. It is called for each attempt, so that secrets can be
            rotated.
        hold: Stops a queue from starting jobs for a while. It is called when the endpoint responds
            with 429.
        method: The request method. A GET request has no body.
        retry_statuses: The statuses to retry in addition to 408, 425 and 5xx.
        timeout_s: The maximum duration of a request, in addition to the job's attempt timeout.
    """

    def __init__(
        self,
        url: str | Callable[[], str],
        headers: Callable[[], Mapping[str, str]] = dict,
        *,
        hold: Callable[[str, timedelta], Awaitable[object]] | None = None,
        method: str = "POST",
        retry_statuses: Collection[int] = (),
        timeout_s: float | None = None,
    ) -> None:
        self._hold = hold
        self._method = method
        self._retried = _RETRIED | set(retry_statuses)
        self._timeout_s = timeout_s
        self._url = url
        self._headers = headers
        self._session: aiohttp.ClientSession | None = None
        self._label, self._proxy = f"{method} to a secret URL", None
        if isinstance(url, str):
            # Errors are visible to anyone who can read jobs, so they name only the host. The path
            # of a webhook is often its secret.
            parts = urlsplit(url)
            self._label = f"{method} {parts.scheme}://{parts.netloc.rpartition('@')[2]}"
            self._proxy = proxy_for(url)

    async def run(self, job: Job, payload: bytes) -> object:
        """Send the request and return its result. Raises HandlerFailed or Release."""
        body = ResultBuffer()
        is_secret = callable(self._url)
        url = self._url if isinstance(self._url, str) else self._url()
        try:
            request = self._connect().request(
                self._method,
                url,
                data=request_parts.body_for(job, self._method, payload),
                headers=request_parts.headers_for(job, self._method, self._headers()),
                allow_redirects=False,
                # A secret URL can change between attempts, so its proxy cannot be chosen in
                # advance.
                proxy=proxy_for(url) if is_secret else self._proxy,
            )
            async with request as response:
                await _read_body(response, body)
        except (aiohttp.ClientError, OSError, ValueError) as error:
            cause = type(error).__name__ if is_secret else _cause(error)
            raise HandlerFailed(f"{self._label} failed: {cause}") from None
        if 200 <= response.status < 300:
            return body.result(job)
        raise await self._error_for_response(job, response, body, url)

    async def _error_for_response(
        self, job: Job, response: aiohttp.ClientResponse, body: ResultBuffer, url: str
    ) -> HandlerFailed | Release:
        """Return the exception for a response that is not 2xx. Its message hides `url`.

        A 429 releases the job with a delay, which does not use up an attempt. Any other status
        fails the attempt.
        """
        status = response.status
        if 300 <= status < 400:
            detail = "redirects are not followed"
        else:
            detail = body.data[:2_000].decode(errors="replace")
        detail = _redact_url(detail, url)
        summary = f"{self._label} returned {status} {response.reason or ''}".rstrip()
        message = with_detail(summary, detail)
        after_ms = _retry_after_ms(response.headers)
        if status == 429:
            return Release(message, delay=await self._slow_down(job, after_ms))
        # These statuses are usually permanent, but a Retry-After header shows that the server
        # expects another try.
        invites_retry = status in (403, 409, 413) and after_ms is not None
        is_temporary = status in self._retried or invites_retry
        if is_temporary:
            return HandlerFailed(message, permanent=False, after_ms=after_ms)
        return HandlerFailed(message, permanent=True, after_ms=None)

    async def _slow_down(self, job: Job, after_ms: int | None) -> timedelta:
        """Hold the job's queue, and return the job's own delay."""
        requested_s = min(60, 2 ** min(job.starts - 1, 6)) if after_ms is None else after_ms / 1_000
        if self._hold is not None and requested_s:
            # The delay still slows the job down if the broker cannot be reached.
            with contextlib.suppress(errors.AnvilError):
                await self._hold(job.queue, timedelta(seconds=min(requested_s, MAX_HOLD_S)))
        # A job that keeps being refused waits longer. If the queue could not be held, its default
        # of 100 starts then still lasts for over an hour.
        return timedelta(seconds=max(requested_s, min(60, job.starts**2 // 50)))

    async def close(self) -> None:
        """Close the connections."""
        if self._session is not None:
            await self._session.close()

    def _connect(self) -> aiohttp.ClientSession:
        if self._session is None:
            self._session = aiohttp.ClientSession(
                # The worker limits concurrency, and the job's attempt timeout limits the duration
                # of a request. A reused connection could be closed by the server at the same
                # moment, which would cost an attempt.
                connector=aiohttp.TCPConnector(limit=0, force_close=True),
                timeout=aiohttp.ClientTimeout(
                    total=self._timeout_s, sock_connect=CONNECT_TIMEOUT_S
                ),
                cookie_jar=aiohttp.DummyCookieJar(),
                max_line_size=_MAX_HEADER_BYTES,
                max_field_size=_MAX_HEADER_BYTES,
            )
        return self._session


def _redact_url(text: str, url: str) -> str:
    """Hide the path and the query of a URL, which a server's error page often repeats."""
    parts = urlsplit(url)
    path = parts.path.strip("/")
    if path.isalpha() and path.islower() and len(path) < _MIN_SECRET_LENGTH:
        # A path such as /send is also a word that the server's own message can contain.
        path = f"/{path}"
    secrets = [path, *parts.query.split("&")]
    # Replace the longest first, because a shorter secret can be a part of it.
    for secret in sorted(filter(None, secrets), key=len, reverse=True):
        text = text.replace(secret, "…")
    return text


async def _read_body(response: aiohttp.ClientResponse, body: ResultBuffer) -> None:
    """Read a response into `body` until the response ends or exceeds the buffer's size limit."""
    while not body.is_truncated:
        chunk = await response.content.read(1 << 16)
        if not chunk:
            break
        body.feed(chunk)


def _cause(error: Exception) -> str:
    """Describe a failed request without repeating its URL."""
    if isinstance(error, aiohttp.ConnectionTimeoutError):
        return f"no connection within {CONNECT_TIMEOUT_S} seconds"
    if isinstance(error, TimeoutError):
        return "the request timed out"
    if isinstance(error, aiohttp.ClientResponseError):
        return with_detail("the response is not valid HTTP", error.message)
    if isinstance(error, aiohttp.InvalidURL):
        return "the URL is not valid"
    os_error = error.os_error if isinstance(error, aiohttp.ClientConnectorError) else None
    if isinstance(os_error, ConnectionRefusedError):
        return "connection refused"
    return str(error) or type(error).__name__


def _retry_after_ms(headers: Mapping[str, str]) -> int | None:
    """Parse Retry-After.

    A date is compared with the server's own Date header, so that clock skew has no effect.
    """
    text = headers.get("Retry-After", "").strip()
    try:
        if text.isdecimal():
            seconds = float(text)
        else:
            now = _parse_date(headers["Date"]) if "Date" in headers else datetime.now(UTC)
            seconds = (_parse_date(text) - now).total_seconds()
    except ValueError, OverflowError:
        return None
    return round(min(max(seconds, 0), MAX_RETRY_AFTER_S) * 1_000)


def _parse_date(text: str) -> datetime:
    moment = parsedate_to_datetime(text)
    return moment if moment.tzinfo else moment.replace(tzinfo=UTC)
