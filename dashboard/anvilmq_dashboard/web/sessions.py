"""Keeps each user's broker connection in memory. The browser holds only a random session ID."""

import hmac
import secrets
import time
from collections import Counter
from collections.abc import Callable
from typing import Any, Final

from starlette.exceptions import HTTPException

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq.rpc.connection import Transport
from anvilmq_dashboard.web.proxy import TrustedProxy
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoRequest, GetServerInfoResponse

LIFETIME_S: Final = 12 * 3_600
MAX_SESSIONS: Final = 200


class Session:
    """A connection that sends one user's token, and that user's bulk operations and questions."""

    def __init__(self, transport: Transport, timeout_s: float | None) -> None:
        self.transport = transport
        self.admin = Admin(transport, timeout_s=timeout_s)
        self.token_name = ""
        self.expires_at = time.monotonic() + LIFETIME_S
        self.operations: dict[str, Any] = {}
        self.questions: dict[str, Any] = {}


class Sessions:
    """The open sessions.

    Args:
        connect: Creates a connection that sends a token. None selects the token that the dashboard
            was started with.
        allow_anonymous: Whether to serve a broker that does not require tokens.
        timeout_s: Time limit for each call to the broker, or None for the SDK's defaults.
        proxy: The proxy whose requests carry their user's token, if any.
    """

    def __init__(
        self,
        connect: Callable[[str | None], Transport],
        *,
        allow_anonymous: bool,
        timeout_s: float | None = None,
        proxy: TrustedProxy | None = None,
    ) -> None:
        self.proxy = proxy or TrustedProxy()
        self._proxy_key = secrets.token_bytes(32)
        self._connect = connect
        self.allows_anonymous = allow_anonymous
        self._timeout_s = timeout_s
        self._anonymous = Session(connect(""), timeout_s)
        self.api = Session(connect(""), timeout_s)
        """The connection of the HTTP API, whose calls each carry their caller's token."""
        self._sessions: dict[str, Session] = {}
        self._link_key = ""

    def create_link_key(self) -> str:
        """Return a secret that signs a user in with the dashboard's own token."""
        self._link_key = secrets.token_urlsafe(24)
        return self._link_key

    def is_link_key(self, key: str) -> bool:
        return bool(self._link_key) and secrets.compare_digest(
            key.encode(), self._link_key.encode()
        )

    async def find(self, session_id: str) -> Session:
        """Return a user's session. An unknown or expired ID gets a session that has no token."""
        if (session := self._sessions.get(session_id)) and session.expires_at <= time.monotonic():
            await self.sign_out(session_id)
        return self._sessions.get(session_id, self._anonymous)

    async def find_by_token(self, token: str) -> Session:
        """Return the session for a token from the proxy, and create it if necessary."""
        session_id = hmac.new(self._proxy_key, token.encode(), "sha256").hexdigest()
        if await self.find(session_id) is self._anonymous:
            try:
                await self.sign_in(token, session_id)
            except errors.Unauthenticated as error:
                raise HTTPException(
                    403, "The broker rejected the token that the proxy sent."
                ) from error
        return await self.find(session_id)

    async def authenticate(self, session: Session) -> GetServerInfoResponse:
        """Ask the broker for the session's scopes. A rejected token raises Unauthenticated."""
        info = await session.admin.get_server_info(GetServerInfoRequest(include_caller=True))
        if not info.HasField("caller"):
            raise HTTPException(502, "The broker is older than the dashboard. Upgrade the broker.")
        if not info.caller.name and not self.allows_anonymous:
            raise HTTPException(
                403,
                "The broker does not require tokens, so anyone who can reach this dashboard would have full access. "
                "Enable tokens on the broker, or start the dashboard with --allow-anonymous.",
            )
        return info

    async def sign_in(self, token: str | None, session_id: str = "") -> str:
        """Verify a token and return the ID of a new session."""
        session = Session(self._connect(token), self._timeout_s)
        try:
            caller = (await self.authenticate(session)).caller
            if not any(grant.scope == "read" for grant in caller.grants):
                raise errors.PermissionDenied(
                    "This token does not have the read scope, which the dashboard needs."
                )
        except BaseException:
            await session.transport.close()
            raise
        session.token_name = caller.name
        session_id = session_id or secrets.token_urlsafe(32)
        # A concurrent request has signed in.
        if self._sessions.setdefault(session_id, session) is not session:
            await session.transport.close()
        if len(self._sessions) > MAX_SESSIONS:
            await self._evict()
        return session_id

    async def _evict(self) -> None:
        """End the oldest session of the token that has the most, so that one user cannot sign out
        the others.
        """
        counts = Counter(session.token_name for session in self._sessions.values())
        await self.sign_out(
            max(self._sessions, key=lambda key: counts[self._sessions[key].token_name])
        )

    async def sign_out(self, session_id: str) -> None:
        if session := self._sessions.pop(session_id, None):
            await session.transport.close()

    async def close(self) -> None:
        for session in (self._anonymous, self.api, *self._sessions.values()):
            await session.transport.close()
