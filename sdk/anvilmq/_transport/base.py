"""The authentication, version check and keepalive settings of both network transports."""

import abc
import contextlib
import time
from collections.abc import Collection, Iterator
from contextvars import ContextVar
from typing import Final, Literal
from urllib.parse import quote

from google.protobuf.message import Message

from anvilmq import errors
from anvilmq._transport import Method, method_returning, versions
from anvilmq._transport.settings import Settings
from anvilmq._version import __version__
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoRequest, GetServerInfoResponse

# Without keepalive pings, it takes TCP many minutes to detect a lost node.
PING_INTERVAL_S: Final = 10.0
PING_TIMEOUT_S: Final = 5.0

_VERSION_TIMEOUT_S: Final = 10.0
_GET_SERVER_INFO: Final = method_returning(GetServerInfoResponse)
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
    with _identity.set((token, user)):
        yield


class BaseChannel(abc.ABC):
    """Sends the bearer token with each call, and reloads the token file when the broker rejects the
    token. It asks for the broker's version before the first call.

    Attributes:
        has_current_broker: Whether the broker is known to accept every field of this release.
    """

    crosses_network: Literal[True] = True

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._token = settings.token or _read_token(settings)
        self._closed = False
        self._has_reached_broker = False
        self._broker_version: str | None = None
        self.has_current_broker = False

    async def unary[Req: Message, Resp: Message](
        self, method: Method[Req, Resp], request: Req, *, timeout_s: float
    ) -> Resp:
        if not self.has_current_broker and method.path not in versions.UPGRADE_CALLS:
            deadline = time.monotonic() + timeout_s
            await self._check_version(versions.new_fields_of(request), timeout_s)
            timeout_s = max(0.001, deadline - time.monotonic())
        response = await self._unary_with_token(method, request, timeout_s)
        if isinstance(response, GetServerInfoResponse):
            self._broker_version = response.version
            self.has_current_broker = versions.is_current(response.version)
        return response

    async def _check_version(
        self, new_fields: Collection[str] = (), timeout_s: float = _VERSION_TIMEOUT_S
    ) -> None:
        """Raise Unimplemented if the broker is too old. Ask again first, in case of an upgrade."""
        known = self._broker_version
        if known is not None and not versions.problem(known, new_fields):
            return
        try:
            info = await self.unary(_GET_SERVER_INFO, GetServerInfoRequest(), timeout_s=timeout_s)
        except errors.Unavailable as error:
            error.outcome = "not_sent"
            raise
        versions.require(info.version, new_fields)

    async def _unary_with_token[Req: Message, Resp: Message](
        self, method: Method[Req, Resp], request: Req, timeout_s: float
    ) -> Resp:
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
    async def _unary_once[Req: Message, Resp: Message](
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
