"""Authentication and keepalive settings that both network transports share."""

from __future__ import annotations

import abc
import contextlib
import time
from collections.abc import Iterator
from contextvars import ContextVar
from typing import Final, Literal
from urllib.parse import quote

from anvilmq import errors
from anvilmq._transport import Method, Req, Resp
from anvilmq._transport.settings import Settings
from anvilmq._version import __version__

# Without keepalive pings, it takes TCP many minutes to detect a lost node.
PING_INTERVAL_S: Final = 10.0
PING_TIMEOUT_S: Final = 5.0

_CLIENT_HEADER: Final = ("anvilmq-client", f"python/{__version__}")
_identity: Final = ContextVar("identity", default=("", ""))


@contextlib.contextmanager
def acting_as(*, token: str = "", user: str = "") -> Iterator[None]:
    """Make the calls in this block on behalf of someone else, so that many callers can share one
    connection.

    Args:
        token: The token to send instead of the connection's own.
        user: The user's name to send instead of the connection's own.
    """
    previous = _identity.set((token, user))
    try:
        yield
    finally:
        _identity.reset(previous)


class BaseChannel(abc.ABC):
    """Sends the bearer token with each call, and reloads the token file when the broker rejects the
    token.
    """

    crosses_network: Literal[True] = True

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._token = settings.token or _read_token(settings)
        self._closed = False
        self._has_reached_broker = False

    async def unary(self, method: Method[Req, Resp], request: Req, *, timeout_s: float) -> Resp:
        token, deadline = self._token, time.monotonic() + timeout_s
        try:
            return await self._unary_once(method, request, timeout_s)
        except errors.Unauthenticated:
            # An unauthenticated call has no effect, so it is safe to retry if the token has
            # changed.
            if self._token == token:
                raise
        return await self._unary_once(method, request, max(0.001, deadline - time.monotonic()))

    @abc.abstractmethod
    async def _unary_once(
        self, method: Method[Req, Resp], request: Req, timeout_s: float
    ) -> Resp: ...

    def _metadata(self) -> tuple[tuple[str, str], ...]:
        token, user = _identity.get()
        token, user = token or self._token, user or self._settings.user
        metadata = (
            (("authorization", f"Bearer {token}"), _CLIENT_HEADER) if token else (_CLIENT_HEADER,)
        )
        return (
            (*metadata, ("anvilmq-user", quote(user[:256], safe="@:/+=", errors="replace")))
            if user
            else metadata
        )

    def _reload_rejected_token(self, failure: errors.CallError) -> None:
        if isinstance(failure, errors.Unauthenticated) and not self._settings.token:
            # If the file is unreadable, the caller reports the original authentication error.
            with contextlib.suppress(errors.SettingInvalid):
                self._token = _read_token(self._settings)


def _read_token(settings: Settings) -> str:
    if settings.token_file is None:
        return ""
    try:
        return settings.token_file.read_text(encoding="utf-8").strip()
    except (OSError, UnicodeDecodeError) as error:
        raise errors.SettingInvalid("ANVILMQ_TOKEN_FILE", f"cannot be read: {error}") from error
