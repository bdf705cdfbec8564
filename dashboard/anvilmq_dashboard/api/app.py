"""Serves the operations of the HTTP API within its limits, and translates their errors."""

import asyncio
import math
import time
from contextlib import ExitStack
from functools import cache, partial
from importlib import resources
from typing import Any, Final

import yaml
from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route
from starlette.types import ASGIApp

from anvilmq import errors
from anvilmq.rpc.connection import acting_as
from anvilmq_dashboard.api import inputs
from anvilmq_dashboard.api.operations import OPERATIONS, Operation
from anvilmq_dashboard.web.error_pages import status_of
from anvilmq_dashboard.web.problems import Problem, invalid
from anvilmq_dashboard.web.security import API_PREFIX
from anvilmq_dashboard.web.sessions import Sessions

MAX_BODY_BYTES: Final = 1 << 20
BODY_TIMEOUT_S: Final = 10.0
MAX_OPEN_REQUESTS: Final = 256
"""The limit for each HTTP method, so that callers who wait for results cannot block new work."""
MAX_BUFFERED_BYTES: Final = 16 << 20
_RECHECK_S: Final = 1.0
"""Interval between checks that the broker requires tokens. A broker takes longer than this to
restart without them.
"""
_FIELDS: Final = {
    **dict.fromkeys(("job.data", "value", "parameters_json"), "body"),
    **dict.fromkeys(("job.content_type", "content_type"), "Content-Type"),
    **dict.fromkeys(("job.idempotency_key", "run_key"), "Idempotency-Key"),
    "job.delay_ms": "delay",
    "job.group_id": "group",
    "job.priority": "priority",
    "job.queue": "queue",
    "job.name": "name",
    "job_id": "id",
    "reject_reason": "reason",
}
"""The name that a sender uses for each field of a gRPC request."""


def create_app(sessions: Sessions, *, enabled: bool) -> ASGIApp:
    """Build the application that serves every path under API_PREFIX."""
    if not enabled:
        remedy = "start the dashboard with --api, or set the Broker's spec.dashboard.api"
        return Problem(404, "API_DISABLED", f"the HTTP API is turned off; {remedy}").response()
    server = _Server(sessions)
    routes = [
        Route(API_PREFIX + one.path, partial(server.handle, one), methods=[one.method])
        for one in OPERATIONS
    ]
    routes.append(Route(f"{API_PREFIX}/openapi.json", lambda _: JSONResponse(description())))
    app = Starlette(routes=routes, exception_handlers={HTTPException: _unknown_route})
    app.router.redirect_slashes = (
        False  # Many senders treat a redirect as a success, or follow it with GET.
    )
    return app


@cache
def description() -> Any:
    """Return the OpenAPI description."""
    return yaml.safe_load((resources.files(__package__) / "openapi.yaml").read_bytes())


class _Budget:
    def __init__(self, limit: int, subject: str) -> None:
        self._left, self._subject = limit, subject

    def take(self, amount: int) -> None:
        if amount > self._left:
            raise Problem(
                503, "OVERLOADED", f"the server has too many {self._subject}; repeat the request"
            )
        self._left -= amount

    def release(self, amount: int) -> None:
        self._left += amount


class _Server:
    """Sends every call over one connection that has no token of its own."""

    def __init__(self, sessions: Sessions) -> None:
        self._sessions = sessions
        self._requests = {
            one.method: _Budget(MAX_OPEN_REQUESTS, "open requests") for one in OPERATIONS
        }
        self._bytes = _Budget(MAX_BUFFERED_BYTES, "bodies in memory")
        self._checked_until = -math.inf

    async def handle(self, operation: Operation, request: Request) -> Response:
        """Run one operation with the caller's token, and turn any refusal or broker error into an
        error response.
        """
        try:
            query = inputs.query(request.scope["query_string"], operation.options)
            with ExitStack() as reservations, acting_as(token=inputs.token(request.headers)):
                # The server limits its concurrent requests and their bytes. Reserve a share of each
                # until the block ends.
                self._requests[operation.method].take(1)
                reservations.callback(self._requests[operation.method].release, 1)
                body = await self._read(request, reservations)
                await self._check_anonymous_access()
                received = inputs.Input(
                    request.path_params, query, request.headers, body, self._sessions.proxy.header
                )
                return await operation.run(self._sessions.api.admin, received)
        except Problem as problem:
            return problem.response(request.method)
        except errors.AnvilError as error:
            return _translate(error).response(request.method)

    async def _read(self, request: Request, reservations: ExitStack) -> bytes:
        """Read a request's body. Raises Problem if it is compressed, too large or too slow.

        The bytes count against the server's budget for all open requests until `reservations` is
        closed. If that budget runs out, the request is refused too.
        """
        if request.headers.get("content-encoding", "identity").lower() != "identity":
            raise invalid(
                "Content-Encoding",
                "compressed bodies are not supported; turn off the sender's compression",
            )
        _check_size(int(request.headers.get("content-length", 0)))
        body = bytearray()
        reservations.callback(lambda: self._bytes.release(len(body)))
        try:
            async with asyncio.timeout(BODY_TIMEOUT_S):
                async for chunk in request.stream():
                    _check_size(len(body) + len(chunk))
                    self._bytes.take(len(chunk))
                    body += chunk
        except TimeoutError, ClientDisconnect:
            detail = f"body: did not arrive within {BODY_TIMEOUT_S:g} seconds; repeat the request"
            raise Problem(408, "BODY_TIMEOUT", detail) from None
        return bytes(body)

    async def _check_anonymous_access(self) -> None:
        """Refuse to serve other machines from a broker without tokens, which accepts any
        Authorization header.
        """
        if self._sessions.allows_anonymous or (now := time.monotonic()) < self._checked_until:
            return
        try:
            await self._sessions.authenticate(self._sessions.api)
        except HTTPException as error:
            raise Problem(error.status_code, "BROKER_UNPROTECTED", error.detail) from None
        self._checked_until = now + _RECHECK_S


def _check_size(size: int) -> None:
    if size > MAX_BODY_BYTES:
        remedy = "store the data elsewhere and send a reference"
        raise Problem(
            413, "PAYLOAD_TOO_LARGE", f"body: must be at most {MAX_BODY_BYTES} bytes; {remedy}"
        )


def _translate(error: errors.AnvilError) -> Problem:
    """Convert an error from the broker to an HTTP error whose message uses the HTTP API's names."""
    if not isinstance(error, errors.CallError) or not error.reason:
        # Without a reason, the error comes from the connection. Its message would reveal the
        # broker's address.
        return Problem(
            503,
            "UNAVAILABLE",
            "the server could not reach its broker; repeat the request with the same key",
        )
    detail = _http_message(error)
    status = 413 if error.reason == "PAYLOAD_TOO_LARGE" else status_of(error)
    if status == 429:
        status = 503  # Some senders repeat a request only after a 5xx status.
    delay_s = math.ceil(error.retry_after.total_seconds()) if error.retry_after else 1
    return Problem(status, error.reason, detail, delay_s)


def _http_message(error: errors.CallError) -> str:
    """Return the message of a broker's error, reworded for a caller of the HTTP API."""
    # The usual remedies for these two errors name options that only the SDK has.
    if error.reason == "IDEMPOTENCY_KEY_REUSED":
        job_id = error.metadata.get("job_id", "")
        return (
            f"the idempotency key was already used by a different request, which started {job_id}; "
            "use another key, or repeat the original request unchanged"
        )
    if error.reason == "TOKEN_MISSING":
        return "the broker requires a token; send the header 'Authorization: Bearer TOKEN'"
    grpc_field = error.metadata.get("field", "")
    if grpc_field in _FIELDS and error.message.startswith(grpc_field):
        http_name = _FIELDS[grpc_field]
        return http_name + error.message.removeprefix(grpc_field)
    return error.message


async def _unknown_route(_request: Request, error: Exception) -> Response:
    assert isinstance(error, HTTPException)
    detail = f"the API has no such method and path; see {API_PREFIX}/openapi.json"
    response = Problem(error.status_code, "ROUTE_NOT_FOUND", detail).response()
    response.headers.update(error.headers or {})
    return response
