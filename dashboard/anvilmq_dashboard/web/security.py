"""Checks the host and origin of every request, and adds security headers to every response."""

import ipaddress
import re
from collections.abc import Sequence
from fnmatch import fnmatchcase
from typing import Final

from starlette.datastructures import Headers, MutableHeaders
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from anvilmq_dashboard.web.problems import Problem

API_PREFIX: Final = "/api/v1"
_HOST: Final = re.compile(r"(\[[0-9a-f:.]+\]|[a-z0-9._-]+)(:[0-9]{1,5})?")
_HEADERS: Final = {
    "content-security-policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
        "form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
    ),
    "cross-origin-opener-policy": "same-origin",
    "cross-origin-resource-policy": "same-origin",
    "referrer-policy": "same-origin",
    "x-content-type-options": "nosniff",
}


class SecurityMiddleware:
    """Protects against DNS rebinding and cross-site requests. The health probe accepts any host."""

    def __init__(self, app: ASGIApp, api: ASGIApp, allowed_hosts: Sequence[str]) -> None:
        self._app, self._api = app, api
        self._allowed_hosts = ["localhost", *(host.lower().rstrip(".") for host in allowed_hosts)]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                caching = "no-cache" if scope["path"].startswith("/static/") else "no-store"
                MutableHeaders(scope=message).update(_HEADERS | {"cache-control": caching})
            await send(message)

        await self._select_handler(scope)(scope, receive, send_with_headers)

    def _select_handler(self, scope: Scope) -> ASGIApp:
        if scope["path"] == "/healthz":
            return PlainTextResponse("ok\n")
        headers = Headers(scope=scope)
        is_api = f"{scope['path']}/".startswith(f"{API_PREFIX}/")
        if problem := self._host_problem(headers):
            text = PlainTextResponse(f"{problem}\n", 400)
            return Problem(400, "HOST_NOT_ALLOWED", problem).response() if is_api else text
        if is_api and ("origin" in headers or "sec-fetch-site" in headers):
            # A development server needs no token, so any page that its user visits could otherwise
            # add jobs.
            detail = "web pages cannot call this API; call it from a server, without Origin and Sec-Fetch-Site"
            return Problem(403, "BROWSER_REQUEST", detail).response()
        if is_api:
            return self._api
        if scope["method"] not in {"GET", "HEAD"} and not _is_same_origin(headers):
            return PlainTextResponse(
                "The request was rejected because it did not come from a dashboard page.\n", 403
            )
        return self._app

    def _host_problem(self, headers: Headers) -> str:
        if not (match := _HOST.fullmatch(headers.get("host", "").lower())):
            return "The Host header is invalid."
        if self._is_allowed(host := match[1].strip("[]").rstrip(".")):
            return ""
        remedy = f"Start the dashboard with --allowed-host {host}, or set the Broker's spec.dashboard.allowedHosts."
        return f"The host {host} is not allowed. {remedy}"

    def _is_allowed(self, host: str) -> bool:
        try:
            # DNS rebinding needs a name, so every IP address is safe.
            ipaddress.ip_address(host)
        except ValueError:
            return any(fnmatchcase(host, pattern) for pattern in self._allowed_hosts)
        return True


def _is_same_origin(headers: Headers) -> bool:
    # Pages cannot forge either header. Browsers send Sec-Fetch-Site only over HTTPS and to
    # localhost.
    if site := headers.get("sec-fetch-site"):
        return site == "same-origin"
    return headers.get("origin") in {f"http://{headers['host']}", f"https://{headers['host']}"}
