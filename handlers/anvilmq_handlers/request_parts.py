"""Checks and builds the URL, headers and body of an attempt's request, without an HTTP client."""

import re
from collections.abc import Mapping
from typing import Final
from urllib.parse import urlsplit

from anvilmq._version import __version__
from anvilmq.context import Job
from anvilmq_handlers import details

_TRACE_HEADERS: Final = ("traceparent", "tracestate")
_HEADER_NAME: Final = re.compile(r"[\w!#$%&'*+.^`|~-]+", re.ASCII)
_CONTROL: Final = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")


def check_url(url: str) -> None:
    """Raise ValueError unless this is an HTTP or HTTPS URL."""
    parts = urlsplit(url)
    if parts.scheme not in ("http", "https") or not parts.hostname or parts.port == 0:
        raise ValueError("expected a URL such as http://localhost:8000/tasks")


def check_header(name: str, value: str) -> None:
    """Raise ValueError if the header cannot be sent. The value may be secret, so it is omitted."""
    if not _HEADER_NAME.fullmatch(name):
        raise ValueError(f"{name!r} is not a valid header name; use letters, digits and dashes")
    if _CONTROL.search(value):
        raise ValueError(
            f"the value of header {name} contains a line break or control character; remove it"
        )


def headers_for(job: Job, method: str, own_headers: Mapping[str, str]) -> dict[str, str]:
    """Return all the headers of a job's request."""
    headers = {
        "User-Agent": f"anvilmq/{__version__}",
        **({} if method == "GET" else {"Content-Type": job.content_type}),
        **{
            name: value
            for name, value in job.headers.items()
            if name in _TRACE_HEADERS and value.isprintable()
        },
        **own_headers,
        **details.headers(job),
    }
    # Names are case-insensitive, so keep only the last spelling of each.
    by_lower_name = {name.lower(): (name, value) for name, value in headers.items()}
    return dict(by_lower_name.values())


def body_for(job: Job, method: str, payload: bytes) -> bytes | None:
    """Return the body of a job's request, or None if it has none."""
    if method == "GET":
        return None
    if payload:
        return payload
    # Strict servers reject an empty body that claims to be JSON.
    return b"{}" if "json" in job.content_type else b""
