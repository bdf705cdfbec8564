"""Serves the dashboard under a path prefix. The rest of the code uses paths from the root."""

import re
from typing import Final
from urllib.parse import urlsplit

from starlette.datastructures import Headers, MutableHeaders
from starlette.types import ASGIApp, Message, Receive, Scope, Send

PATTERN: Final = re.compile(r"(/[A-Za-z0-9_~-][A-Za-z0-9._~-]*)*")
# Templates escape quotes in user text, so this can match only the templates' own attributes.
_LINK: Final = re.compile(r'(?<= )(?:href|src|action|formaction)="(?=/)')


class BasePathMiddleware:
    """Removes the prefix from requests, unless the proxy has done so, and adds it to redirects."""

    def __init__(self, app: ASGIApp, base_path: str) -> None:
        self._app = app
        self._base_path = base_path

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        # Another site cannot make a browser send this header, so it affects only the client that
        # sets it.
        forwarded = Headers(scope=scope).get("x-forwarded-prefix", "").rstrip("/")
        base = self._base_path or (forwarded if PATTERN.fullmatch(forwarded) else "")
        path = scope["path"]
        if self._base_path and f"{path}/".startswith(f"{base}/"):
            path = path.removeprefix(base) or "/"

        async def send_with_prefix(message: Message) -> None:
            if message["type"] == "http.response.start":
                headers = MutableHeaders(scope=message)
                if base and "location" in headers:
                    headers["location"] = (
                        base + urlsplit(headers["location"])._replace(scheme="", netloc="").geturl()
                    )
            await send(message)

        await self._app({**scope, "path": path, "base_path": base}, receive, send_with_prefix)


def prefix_links(html: str, base: str) -> str:
    return _LINK.sub(lambda attribute: attribute[0] + base, html) if base else html
