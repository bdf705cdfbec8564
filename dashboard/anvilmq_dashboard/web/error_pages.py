"""Translates errors into pages."""

from typing import Final

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response

from anvilmq import errors
from anvilmq_dashboard.presentation.formats import url
from anvilmq_dashboard.web import sign_in
from anvilmq_dashboard.web.rendering import render

_STATUSES: Final = (
    (errors.InvalidArgument, 400),
    (errors.Unauthenticated, 401),
    (errors.PermissionDenied, 403),
    (errors.NotFound, 404),
    ((errors.FailedPrecondition, errors.AlreadyExists, errors.Aborted), 409),
    (errors.ResourceExhausted, 429),
    ((errors.Unavailable, errors.DeadlineExceeded, errors.Cancelled), 503),
)
_TITLES: Final = {
    400: "Invalid request",
    403: "Access denied",
    404: "Not found",
    409: "The action is not possible",
    429: "The broker has reached a limit",
    503: "The broker is unavailable",
}


def status_of(error: Exception) -> int:
    """Return the HTTP status for an error of the broker."""
    return next((status for kind, status in _STATUSES if isinstance(error, kind)), 502)


async def show(request: Request, error: Exception) -> Response:
    if isinstance(error, errors.Unauthenticated):
        destination = (
            url(request.url.path, **request.query_params) if request.method == "GET" else "/"
        )
        next_path = "" if destination == "/" else destination
        has_expired = bool(sign_in.session_id(request))
        return RedirectResponse(url("/login", next=next_path, expired=int(has_expired)), 303)
    if isinstance(error, HTTPException):
        status, message = error.status_code, error.detail
    else:
        status = status_of(error)
        message = error.message if isinstance(error, errors.CallError) else str(error)
    title = _TITLES.get(status, "The request failed")
    return render(
        request,
        "error.html",
        status,
        title=title,
        message=message,
        code=status,
        has_session=bool(sign_in.session_id(request)),
    )
