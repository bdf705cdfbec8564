"""The authenticated request that every page and action receives."""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from fnmatch import fnmatchcase
from functools import partial
from typing import Any, Final
from urllib.parse import parse_qsl

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from anvilmq.rpc.connection import acting_as
from anvilmq_dashboard.presentation import log_links
from anvilmq_dashboard.web import sign_in
from anvilmq_dashboard.web.rendering import render
from anvilmq_dashboard.web.sessions import Session
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoResponse

_MAX_FORM_BYTES: Final = 1 << 20


class Context:
    """Gives a handler the request's parameters and a broker client that uses the user's token."""

    def __init__(self, request: Request, session: Session, info: GetServerInfoResponse) -> None:
        self.request = request
        self.session = session
        self.admin = session.admin
        self.info = info

    def param(self, name: str) -> str:
        """Return a path or query parameter, or an empty string."""
        return str(self.request.path_params.get(name) or self.request.query_params.get(name, ""))

    async def form(self) -> list[tuple[str, str]]:
        """Return the fields of a submitted form."""
        body = bytearray()
        async for chunk in self.request.stream():
            body += chunk
            if len(body) > _MAX_FORM_BYTES:
                raise HTTPException(413, "The form is too large. Use the command line instead.")
        return parse_qsl(body.decode(errors="replace"), keep_blank_values=True)

    def choice[T](self, name: str, choices: Mapping[str, T], default: str = "") -> T:
        """Return the choice that a parameter selects, or reject the request."""
        value = self.param(name) or default
        if value not in choices:
            raise HTTPException(
                400, f"The {name} must be one of {', '.join(choices)}, got {value!r}."
            )
        return choices[value]

    def can(self, scope: str, queue: str = "") -> bool:
        """Return whether to offer an action on a queue, or on any queue. The broker enforces the
        scope.
        """
        return any(
            not queue or fnmatchcase(queue, pattern)
            for grant in self.info.caller.grants
            if grant.scope == scope
            for pattern in grant.queues
        )

    def can_any(self, scope: str, queues: Iterable[str]) -> bool:
        return any(self.can(scope, queue) for queue in queues)

    def reason(self, verb: str) -> str:
        """Return the reason that the broker stores with a pause or cancellation."""
        name = self.info.caller.name
        return f"{verb} in the dashboard{f' by {name}' if name else ''}."

    def render(self, template: str, **values: Any) -> Response:
        values["log_link"] = partial(
            log_links.for_job, self.request.app.state.log_url, self.info.now_at_ms
        )
        values |= {"can": self.can, "can_any": self.can_any}
        return render(self.request, template, info=self.info, now=self.info.now_at_ms, **values)


def route(
    path: str, handler: Callable[[Context], Awaitable[Response]], method: str = "GET"
) -> Route:
    """Create a route that authenticates each request with the broker, so that revoking a token
    applies at once.
    """

    async def endpoint(request: Request) -> Response:
        sessions = sign_in.sessions_of(request)
        token = sessions.proxy.token_of(request)
        session = await (
            sessions.find_by_token(token) if token else sessions.find(sign_in.session_id(request))
        )
        with acting_as(user=sessions.proxy.user_of(request)):
            return await handler(Context(request, session, await sessions.authenticate(session)))

    return Route(path, endpoint, methods=[method])
