"""Errors of the HTTP API, in the format of RFC 9457."""

from http import HTTPStatus

from starlette.responses import JSONResponse


class Problem(Exception):
    """A refused request. `reason` is a stable identifier. `detail` gives the cause and a remedy."""

    def __init__(self, status: int, reason: str, detail: str, retry_after_s: int = 1) -> None:
        self.status, self.reason, self.detail, self.retry_after_s = (
            status,
            reason,
            detail,
            retry_after_s,
        )

    def response(self, method: str = "") -> JSONResponse:
        """Build the error response. `method` is the request's HTTP method, which decides the
        challenge of a 401.
        """
        headers = {
            401: {"www-authenticate": "Bearer"},
            # Closing the connection avoids reading the rest of the body.
            408: {"connection": "close"},
            413: {"connection": "close"},
            503: {"retry-after": str(self.retry_after_s)},
        }
        title = HTTPStatus(self.status).phrase
        body = {"title": title, "status": self.status, "reason": self.reason, "detail": self.detail}
        response = JSONResponse(
            body, self.status, headers.get(self.status), "application/problem+json"
        )
        if self.status == 401 and method == "POST":
            # Also offer Basic authentication, because some webhook senders wait for that challenge
            # before they send the password from their URL. Offer it only for a POST, so that a
            # browser never prompts for a password and then keeps sending it. (A POST from a browser
            # is refused earlier, because of its Origin header.)
            response.headers["www-authenticate"] = 'Basic realm="AnvilMQ"'
            response.headers.append("www-authenticate", "Bearer")
        return response


def invalid(field: str, problem: str) -> Problem:
    """Return the error for an invalid header, query parameter or body."""
    return Problem(400, "INVALID_FIELD", f"{field}: {problem}")
