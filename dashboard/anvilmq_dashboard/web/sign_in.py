"""The sign-in form and the session cookie."""

import re
from typing import Final
from urllib.parse import parse_qsl, urlencode

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.types import ASGIApp, Receive, Scope, Send

from anvilmq import errors
from anvilmq_dashboard.web.rendering import render
from anvilmq_dashboard.web.sessions import Sessions

_MAX_FORM_BYTES: Final = 6_000
_LOCAL_PATH: Final = re.compile(r"/[a-z][!-~]*")
_INVALID_TOKEN: Final = "This token is not valid. Check that you copied all of it."
_SESSION_ENDED: Final = (
    "Your session has ended, because it expired, its token was revoked or the dashboard restarted."
)


class LinkKeyMiddleware:
    """Moves the key of the printed link from a request's query to its scope.

    OpenTelemetry's instrumentation of Starlette exports each request's URL. It runs inside the
    Starlette application, so this must wrap that application.
    """

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["path"] == "/login":
            query = dict(parse_qsl(scope["query_string"].decode("latin-1"), keep_blank_values=True))
            key = query.pop("key", None)
            scope = {**scope, "query_string": urlencode(query).encode(), "link_key": key}
        await self._app(scope, receive, send)


def sessions_of(request: Request) -> Sessions:
    sessions: Sessions = request.app.state.sessions
    return sessions


def session_id(request: Request) -> str:
    return request.cookies.get(_cookie_name(request), "")


async def show_form(request: Request) -> Response:
    """Show the form, or accept the link that the command printed."""
    key = request.scope.get("link_key")
    if key is None:
        has_expired = bool(request.query_params.get("expired"))
        return render(request, "login.html", problem=_SESSION_ENDED if has_expired else "")
    if not sessions_of(request).is_link_key(key):
        return _reject(
            request, "This link has expired. Use the one that the running dashboard printed."
        )
    return await _sign_in(request, None)


async def submit(request: Request) -> Response:
    body = b""
    async for chunk in request.stream():
        body += chunk
        if len(body) > _MAX_FORM_BYTES:
            raise HTTPException(413, "The token is too long.")
    token = dict(parse_qsl(body.decode(errors="replace"))).get("token", "").strip()
    if not (token.isascii() and token.isprintable()):
        return _reject(request, _INVALID_TOKEN)
    return await _sign_in(request, token)


async def sign_out(request: Request) -> Response:
    await sessions_of(request).sign_out(session_id(request))
    response = RedirectResponse("/login", 303)
    response.delete_cookie(_cookie_name(request), request.scope["base_path"] or "/")
    return response


async def _sign_in(request: Request, token: str | None) -> Response:
    try:
        new_id = await sessions_of(request).sign_in(token)
    except errors.Unauthenticated:
        return _reject(request, _INVALID_TOKEN)
    except errors.PermissionDenied as error:
        return _reject(request, error.message)
    await sessions_of(request).sign_out(session_id(request))
    destination = request.query_params.get("next", "")
    response = RedirectResponse(destination if _LOCAL_PATH.fullmatch(destination) else "/", 303)
    # The origin shows whether the browser uses HTTPS, even if a proxy terminates it.
    secure = request.headers.get("origin", "").startswith("https:")
    path = request.scope["base_path"] or "/"
    response.set_cookie(
        _cookie_name(request), new_id, path=path, httponly=True, samesite="lax", secure=secure
    )
    return response


def _reject(request: Request, problem: str) -> Response:
    return render(request, "login.html", 401, problem=problem)


def _cookie_name(request: Request) -> str:
    # Browsers share cookies between ports, so two dashboards on localhost need different names.
    port = request.headers["host"].rpartition(":")[2]
    return f"anvilmq_session_{port}" if port.isdecimal() else "anvilmq_session"
