"""Sends an HTTP request for each attempt."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from typing import Final
from urllib.parse import urlsplit

import aiohttp

from anvilmq._version import __version__
from anvilmq.context import Job
from anvilmq.outcomes import HandlerFailed
from anvilmq.runner import details
from anvilmq.runner.output import ResultBuffer, with_detail

CONNECT_TIMEOUT_S: Final = 30
MAX_RETRY_AFTER_S: Final = 7 * 86_400
"""The longest delay that the broker accepts."""
_TRACE_HEADERS: Final = ("traceparent", "tracestate")
_HEADER_NAME: Final = re.compile(r"[\w!#$%&'*+.^`|~-]+", re.ASCII)
_CONTROL: Final = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")


def check_url(url: str) -> None:
    """Raise ValueError unless this is an HTTP or HTTPS URL."""
    parts = urlsplit(url)
    if parts.scheme not in ("http", "https") or not parts.hostname or parts.port == 0:
        raise ValueError("expected a URL such as http://localhost:8000/tasks")


def check_header(name: str, value: str) -> None:
    """Raise ValueError if the header cannot be sent. The message omits the value, which may be a secret."""
    if not _HEADER_NAME.fullmatch(name):
        raise ValueError(f"{name!r} is not a valid header name; use letters, digits and dashes")
    if _CONTROL.search(value):
        raise ValueError(f"the value of header {name} contains a line break or control character; remove it")


class HttpHandler:
    """Posts the payload to a URL. The body of a 2xx response is the result.

    Args:
        url: The URL of every request.
        headers: Returns additional headers. It is called for each attempt, so that secrets can be rotated.
    """

    def __init__(self, url: str, headers: Callable[[], Mapping[str, str]] = dict) -> None:
        self._url = url
        self._headers = headers
        self._session: aiohttp.ClientSession | None = None
        # Errors are visible to anyone who can read jobs, so they omit any password or query string.
        parts = urlsplit(url)
        self._label = f"POST {parts.scheme}://{parts.netloc.rpartition('@')[2]}{parts.path}"

    async def run(self, job: Job, payload: bytes) -> object:
        """Send the request and return its result. Raises HandlerFailed."""
        body = ResultBuffer()
        try:
            request = self._connect().post(
                self._url, data=payload, headers=self._headers_for(job), allow_redirects=False
            )
            async with request as response:
                while not body.is_truncated and (chunk := await response.content.read(1 << 16)):
                    body.feed(chunk)
        except (aiohttp.ClientError, OSError, ValueError) as error:
            raise HandlerFailed(f"{self._label} failed: {_cause(error)}") from None
        status = response.status
        if 200 <= status < 300:
            return body.result(job)
        detail = "redirects are not followed" if 300 <= status < 400 else body.data[:2_000].decode(errors="replace")
        message = with_detail(f"{self._label} returned {status} {response.reason or ''}".rstrip(), detail)
        if status in (408, 429) or status >= 500:
            raise HandlerFailed(message, after_ms=_retry_after_ms(response.headers))
        raise HandlerFailed(message, permanent=True)

    async def close(self) -> None:
        """Close the connections."""
        if self._session is not None:
            await self._session.close()

    def _connect(self) -> aiohttp.ClientSession:
        if self._session is None:
            self._session = aiohttp.ClientSession(
                # The worker limits concurrency, and the job's attempt timeout limits the duration of a request. A
                # reused connection could be closed by the server at the same moment, which would cost an attempt.
                connector=aiohttp.TCPConnector(limit=0, force_close=True),
                timeout=aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_TIMEOUT_S),
                cookie_jar=aiohttp.DummyCookieJar(),
                trust_env=True,
            )
        return self._session

    def _headers_for(self, job: Job) -> dict[str, str]:
        headers = {
            "User-Agent": f"anvilmq/{__version__}",
            "Content-Type": job.content_type,
            **{name: value for name, value in job.headers.items() if name in _TRACE_HEADERS and value.isprintable()},
            **self._headers(),
            **details.headers(job),
        }
        # Names are case-insensitive, so keep only the last spelling of each.
        return dict({name.lower(): (name, value) for name, value in headers.items()}.values())


def _cause(error: Exception) -> str:
    """Describe a failed request without repeating its URL."""
    if isinstance(error, aiohttp.ConnectionTimeoutError):
        return f"no connection within {CONNECT_TIMEOUT_S} seconds"
    if isinstance(error, aiohttp.ClientResponseError):
        return with_detail("the response is not valid HTTP", error.message)
    if isinstance(error, aiohttp.InvalidURL):
        return "the URL is not valid"
    if isinstance(error, aiohttp.ClientConnectorError) and isinstance(error.os_error, ConnectionRefusedError):
        return "connection refused"
    return str(error) or type(error).__name__


def _retry_after_ms(headers: Mapping[str, str]) -> int | None:
    """Parse Retry-After. A date is compared with the server's own Date header, so that clock skew has no effect."""
    text = headers.get("Retry-After", "").strip()
    try:
        if text.isdecimal():
            seconds = float(text)
        else:
            now = _parse_date(headers["Date"]) if "Date" in headers else datetime.now(UTC)
            seconds = (_parse_date(text) - now).total_seconds()
    except (ValueError, OverflowError):
        return None
    return round(min(max(seconds, 0), MAX_RETRY_AFTER_S) * 1_000)


def _parse_date(text: str) -> datetime:
    moment = parsedate_to_datetime(text)
    return moment if moment.tzinfo else moment.replace(tzinfo=UTC)
