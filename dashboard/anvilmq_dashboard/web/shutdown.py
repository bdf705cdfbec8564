"""Responds with 503 to requests that a server shutdown interrupts, so that clients retry them."""

import asyncio
from typing import Final

from starlette.types import ASGIApp, Message, Receive, Scope, Send

from anvilmq_dashboard.web.problems import Problem

GRACE_S: Final = 5.0
"""Time for an open write to finish. A read, such as a wait for a result, ends at once."""


class ShutdownMiddleware:
    """Puts a time limit on every request once `stop` has been called."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app
        self._open: dict[asyncio.Timeout, str] = {}
        """The timeout of each open request, with the request's HTTP method."""
        self._is_stopping = False

    def stop(self) -> None:
        """Time out the open requests: reads at once, and writes after a grace period. Later ones
        are treated alike.
        """
        self._is_stopping = True
        for limit, method in self._open.items():
            _set_limit(limit, method)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve a request. If the shutdown interrupts it before its response begins, send a 503."""
        has_responded = False

        async def send_and_note(message: Message) -> None:
            nonlocal has_responded
            has_responded = True
            await send(message)

        try:
            async with asyncio.timeout(None) as limit:
                self._open[limit] = scope["method"]
                if self._is_stopping:
                    _set_limit(limit, scope["method"])
                try:
                    await self._app(scope, receive, send_and_note)
                finally:
                    del self._open[limit]
        except TimeoutError:
            if not limit.expired():
                raise  # The timeout is the application's own.
            if not has_responded:
                problem = Problem(
                    503,
                    "UNAVAILABLE",
                    "the server is stopping; repeat the request with the same key",
                )
                await problem.response()(scope, receive, send)


def _set_limit(limit: asyncio.Timeout, method: str) -> None:
    """Make a request time out: a read at once, and a write after the grace period."""
    grace_s = 0 if method in ("GET", "HEAD") else GRACE_S
    limit.reschedule(asyncio.get_running_loop().time() + grace_s)
