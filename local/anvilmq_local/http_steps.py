"""Gives an HTTP handler the URL and the headers from its Secrets."""

import contextlib

from anvilmq.context import Job
from anvilmq_handlers import request_parts
from anvilmq_local import kubelet
from anvilmq_local.bundle import Bundle
from anvilmq_local.stubs import StubRequest
from anvilmq_manifests.resources import SECRET
from anvilmq_pods.handlers import Http


def secret_url(request: Http, bundle: Bundle) -> str | None:
    """Return the URL from the request's Secret, or None if it does not use one. Raises
    Unresolved.
    """
    if request.url_from is None:
        return None
    name = request.url_from.secret_name
    try:
        value = kubelet.entry_of(bundle, SECRET, name, "url") or b""
        url = value.decode("utf-8-sig").strip()
        request_parts.check_url(url)
    except ValueError:
        raise kubelet.Unresolved(
            f"Secret {name} must have an HTTP or HTTPS URL as its key url"
        ) from None
    return url


def headers(request: Http, bundle: Bundle) -> dict[str, str]:
    """Return the request's own headers, and those from its Secret. Raises Unresolved."""
    merged = dict(request.headers)
    if request.headers_from is not None:
        entries = kubelet.data_of(bundle, SECRET, request.headers_from.secret_name)
        merged |= {name: value.decode(errors="replace").strip() for name, value in entries.items()}
    try:
        for name, value in merged.items():
            request_parts.check_header(name, value)
    except ValueError as error:
        raise kubelet.Unresolved(str(error)) from None
    return merged


def describe(request: Http, job: Job, payload: bytes, bundle: Bundle) -> StubRequest:
    """Return the request that a stubbed step would have sent.

    A stub needs no Secrets, so the manifest's own URL or headers are used if a Secret is missing or
    invalid.
    """
    url = request.url
    own_headers = request.headers
    with contextlib.suppress(kubelet.Unresolved):
        url = secret_url(request, bundle) or url
    with contextlib.suppress(kubelet.Unresolved):
        own_headers = headers(request, bundle)
    all_headers = request_parts.headers_for(job, request.method, own_headers)
    return StubRequest(
        request.method, url, all_headers, request_parts.body_for(job, request.method, payload)
    )
