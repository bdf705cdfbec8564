"""Builds the senders of HTTP handlers."""

from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path

from anvilmq import Anvil
from anvilmq.context import Job
from anvilmq.outcomes import HandlerFailed
from anvilmq_handlers import catch_all
from anvilmq_handlers.request import HttpHandler
from anvilmq_handlers.request_parts import check_header, check_url
from anvilmq_operator.render import pool
from anvilmq_pods.handlers import Http


def create(app: Anvil, request: Http, *, is_secret_optional: bool = False) -> HttpHandler:
    """Return a sender, which the caller must close. Raises ValueError if the URL is malformed."""
    return HttpHandler(
        partial(_read_url, request.url_from.secret_name) if request.url_from else request.url,
        _header_source(request, is_optional=is_secret_optional),
        hold=lambda name, duration: app.queue(name).rate_limit_for(duration),
        method=request.method,
        retry_statuses=request.retry_statuses,
    )


def failing(error: Exception) -> catch_all.Handler:
    """Return a stand-in for a handler that cannot be loaded, so that only its own jobs fail."""

    async def fail(job: Job, _payload: bytes) -> object:
        raise HandlerFailed(f"the runner cannot load handler {job.name}: {error}")

    return fail


def is_mounted(request: Http) -> bool:
    """Return whether this runner's pod has a volume for each of the request's Secrets."""
    return all(Path(pool.headers_directory(name)).exists() for name in request.secrets)


def _read_url(secret: str) -> str:
    try:
        check_url(url := Path(pool.headers_directory(secret), "url").read_text("utf-8-sig").strip())
    except OSError, ValueError:
        raise HandlerFailed(
            f"urlFrom: Secret {secret} must exist, and have an HTTP or HTTPS URL as its key url"
        ) from None
    return url


def _header_source(request: Http, *, is_optional: bool) -> Callable[[], Mapping[str, str]]:
    def read() -> dict[str, str]:
        headers = dict(request.headers)
        try:
            if request.headers_from is not None:
                # Names that start with two dots belong to the kubelet.
                paths = Path(pool.headers_directory(request.headers_from.secret_name)).iterdir()
                secret = {
                    path.name: path.read_text("utf-8").strip()
                    for path in paths
                    if path.name[:2] != ".."
                }
                if is_optional and not secret:
                    raise ValueError(
                        f"Secret {request.headers_from.secret_name} does not exist or is empty"
                    )
                headers |= secret
            for name, value in headers.items():
                check_header(name, value)
        except (OSError, ValueError) as error:
            raise HandlerFailed(f"cannot build the request headers: {error}") from None
        return headers

    return read
