"""The checks of `anvilmq doctor` on certificates, and on the gateway that responded."""

import socket
import ssl
from collections.abc import Iterator
from functools import partial
from typing import Final

from anvilmq import errors
from anvilmq.rpc.connection import Settings, tls
from anvilmq_cli.admin.findings import Finding
from anvilmq_common import certificate_dates, time_text
from anvilmq_monitoring import health
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoResponse

_BUSY_SHARE: Final = 0.8
_HANDSHAKE_TIMEOUT_S: Final = 5
_MAX_GATEWAYS: Final = 4
_RENEW: Final = "Renew it. The broker reloads the file without a restart."
_RENEW_OWN: Final = "Renew it for every client that uses it. The kubectl plugin's ca.crt comes from the Broker's TLS Secret."


def check_certificates(info: GetServerInfoResponse) -> Iterator[Finding]:
    """Yield a finding for each certificate that the broker uses."""
    for certificate in info.certificates:
        left_ms = certificate.expires_at_ms - info.now_at_ms
        detail = _describe_expiry(certificate.name, left_ms)
        if left_ms <= 0:
            yield Finding("certificate", "failed", detail, _RENEW)
        elif certificate.renewal_overdue:
            yield Finding("certificate", "warning", detail, _RENEW)
        else:
            yield Finding("certificate", "ok", detail)


def fetch_chain(settings: Settings) -> bytes:
    """Return the server's certificates as PEM, to tell which authority in the CA file matters.

    The result is empty if the file has only one authority, or the server cannot be reached. This
    call blocks, and sends no request or token.
    """
    if settings.ca_file is None:
        return b""
    try:
        credentials = tls.load(settings)
        if credentials.roots.count(b"-----BEGIN") == 1:
            return b""
        # Verification would fail in the case that matters most, which is an expired authority.
        context = credentials.context
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        port = int(settings.address.rpartition(":")[2])
        server_name = settings.tls_server_name or settings.host
        with (
            socket.create_connection((settings.host, port), _HANDSHAKE_TIMEOUT_S) as connection,
            context.wrap_socket(connection, server_hostname=server_name) as secured,
        ):
            chain = secured.get_unverified_chain()
    except OSError, ValueError, errors.SettingInvalid:
        return b""  # The connection reports this.
    return "".join(map(ssl.DER_cert_to_PEM_cert, chain)).encode()


def check_own_certificates(
    settings: Settings, now_ms: int, server_chain: bytes = b""
) -> Iterator[Finding]:
    """Yield a finding for each certificate file that this command connects with."""
    for path, read in (
        (settings.ca_file, partial(certificate_dates.of_authorities, chain=server_chain)),
        (settings.client_cert_file, certificate_dates.of_chain),
    ):
        try:
            expiry = read(path.read_bytes()) if path else None
        except OSError:
            continue  # The connection reports this.
        if expiry is not None:
            left_ms = expiry.expires_at_ms - now_ms
            detail = _describe_expiry(str(path), left_ms)
            # The broker may not ask for the certificate, so only the connection check can fail.
            if now_ms >= expiry.warn_at_ms:
                yield Finding("certificate", "warning", detail, _RENEW_OWN)
            else:
                yield Finding("certificate", "ok", detail)


def _describe_expiry(name: str, left_ms: int) -> str:
    if left_ms <= 0:
        return f"{name} expired {time_text.short(-left_ms)} ago"
    return f"{name} expires in {time_text.short(left_ms)}"


def check_internal_errors(info: GetServerInfoResponse) -> Iterator[Finding]:
    """Yield a failure if worker sessions or adds keep failing."""
    if info.failing_calls:
        detail = health.describe_failing_calls(info.failing_calls)
        remedy = "Look for tracebacks in the broker's log, and for code that is injected into it."
        yield Finding("errors", "failed", detail, remedy)


def check_load(info: GetServerInfoResponse) -> Iterator[Finding]:
    """Yield a warning if a gateway was close to the limit of one core, and more would help."""
    if info.gateway_peak_cpu < _BUSY_SHARE or info.gateway_count >= _MAX_GATEWAYS:
        return
    yield Finding(
        "gateways",
        "warning",
        f"the broker has {info.gateway_count}, and one used {info.gateway_peak_cpu:.0%} of a core"
        " for a minute of the last hour",
        f"Set ANVILMQ_GATEWAYS to {info.gateway_count + 1}. For a Broker, set it in spec.env, and"
        " request another core and 64Mi more memory in spec.resources.",
    )
