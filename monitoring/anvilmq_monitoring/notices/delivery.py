"""Posts notices. A receiver's URL is a secret, so no error may contain any part of it."""

from collections.abc import Mapping
from datetime import UTC
from email.utils import parsedate_to_datetime
from typing import Any, Final, NamedTuple

import aiohttp
from yarl import URL

from anvilmq_handlers.request_parts import check_header
from anvilmq_monitoring.notices.bodies import Format

TIMEOUT_S: Final = 15
MAX_PAUSE_S: Final = 3_600
"""The longest Retry-After that is honoured."""
_CAUSES: Final = (
    (TimeoutError, f"the receiver did not respond within {TIMEOUT_S} seconds"),
    (aiohttp.ClientProxyConnectionError, "cannot connect to the proxy; check {proxy}"),
    (aiohttp.ClientHttpProxyError, "the proxy refused to connect to the receiver"),
    (aiohttp.ClientSSLError, "the receiver's TLS certificate or protocol was not accepted"),
    (aiohttp.ClientConnectorError, "cannot connect to the receiver; check {route}"),
)


class Refused(Exception):
    """A notice cannot be sent. The message is safe to show.

    Attributes:
        pause_s: How long the receiver has asked the sender to wait.
    """

    def __init__(self, message: str, pause_s: float = 0) -> None:
        super().__init__(message)
        self.pause_s = pause_s


class Receiver(NamedTuple):
    """The address and credentials of a receiver."""

    url: URL
    authorization: str
    format: Format


class Hints(NamedTuple):
    """The settings that an error advises the user to check, which differ between senders.

    Attributes:
        proxy: If the proxy cannot be reached.
        route: If the receiver cannot be reached.
        request: If the receiver rejects the request.
    """

    proxy: str
    route: str
    request: str


def parse_receiver(url_text: str, authorization: str, format: Format) -> Receiver | None:
    """Return a receiver, or None if its URL or its authorization is invalid."""
    try:
        url = URL(url_text)
        check_header("Authorization", authorization)
        is_http_url = url.scheme in ("http", "https") and url.host and url.port
    except ValueError:
        return None  # Its message could reveal the secret.
    # A request cannot have both an Authorization header and credentials in its URL.
    if not is_http_url or (authorization and url.user):
        return None
    return Receiver(url, authorization, format)


async def post(
    receiver: Receiver, body: Mapping[str, Any], *, proxy: str | None, hints: Hints, now_ms: int
) -> None:
    """Send a notice.

    Raises:
        Refused: The receiver did not respond with a status of 2xx.
    """
    headers = {"Authorization": receiver.authorization} if receiver.authorization else {}
    try:
        async with (
            aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=TIMEOUT_S)) as session,
            session.post(
                receiver.url, json=body, headers=headers, allow_redirects=False, proxy=proxy
            ) as response,
        ):
            status = response.status
            retry_after = response.headers.get("Retry-After", "")
    except (aiohttp.ClientError, OSError, ValueError) as error:
        # The error's own text can contain the secret URL, so describe it by its type.
        causes = (cause for kind, cause in _CAUSES if isinstance(error, kind))
        cause = next(causes, f"the request failed with {type(error).__name__}")
        raise Refused(cause.format(proxy=hints.proxy, route=hints.route)) from None
    if not 200 <= status < 300:
        message = f"the receiver responded with status {status}{_remedy(status, hints)}"
        raise Refused(message, min(_pause_s(retry_after, now_ms), MAX_PAUSE_S))


def _pause_s(retry_after: str, now_ms: int) -> float:
    """Convert a Retry-After header, which has seconds or a date. Return 0 if it is neither."""
    try:
        seconds = float(retry_after)
    except ValueError:
        try:
            date = parsedate_to_datetime(retry_after)
        except ValueError, OverflowError:
            return 0
        seconds = date.replace(tzinfo=date.tzinfo or UTC).timestamp() - now_ms / 1_000
    return max(0, seconds)


def _remedy(status: int, hints: Hints) -> str:
    """Return advice to append to the error for an HTTP status of 300 or more."""
    if status < 400:
        return "; redirects are not followed"
    if status < 429:  # The receiver rejected the request itself, as with 401 or 404.
        return f"; check {hints.request}"
    return ""  # Throttling and server errors are not the sender's fault.
