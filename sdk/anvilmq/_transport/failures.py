"""Converts the failures of either gRPC library to SDK errors."""

import contextlib
import re
from typing import Final

from google.protobuf.message import DecodeError
from google.rpc import code_pb2, status_pb2

from anvilmq import errors

SOCKET_CLOSED: Final = "Socket closed"
WRITE_FAILED: Final = "Internal error from Core"
"""The error that grpcio reports instead of the status if a stream ends during a write."""
_TOO_LARGE_FOR_PROXY: Final = re.compile(r"status\D{1,8}413\b")
_NO_ROUTE_IN_PROXY: Final = re.compile(r"status\D{1,8}404\b")
_RESET_BY_PROXY: Final = "RST_STREAM with error code 2)"
_NGINX_REMEDY: Final = "For nginx, set client_max_body_size 0"
STREAM_LIMIT_REMEDY: Final = (
    f"A proxy may limit the size or the duration of a stream. {_NGINX_REMEDY}. "
    "For Traefik, set readTimeout to 0"
)
NO_RESPONSE_REMEDY: Final = (
    "If there is a proxy, it may have lost its connection to the broker. "
    "For Traefik, set readIdleTimeout. For HAProxy, use mode tcp"
)
_HOST_MISMATCH: Final = (
    "Hostname Verification Check failed",
    "is not in peer certificate",
    "certificate is not valid for",
)


def to_error(
    address: str,
    code: int,
    details: str,
    status: bytes | None = None,
    *,
    has_reached_broker: bool = False,
) -> errors.CallError:
    """Create the exception for a failed call.

    Args:
        status: The serialized `google.rpc.Status`, if one was received.
        has_reached_broker: Whether a broker has responded at this address before.
    """
    if status is not None:
        with contextlib.suppress(DecodeError):
            return errors.from_status(status_pb2.Status.FromString(status))
    # There are no status details, so the error came from gRPC itself or from a server that is not a
    # broker.
    if has_reached_broker and _NO_ROUTE_IN_PROXY.search(details):
        return errors.Unreachable(
            address, "a proxy has no route to it, and responded with HTTP 404"
        )
    if code == code_pb2.UNIMPLEMENTED:
        details = f"unknown RPC ({details}). The server is not an AnvilMQ broker, or runs a different version"
    if _TOO_LARGE_FOR_PROXY.search(details):
        message = f"{address}: a proxy refused the request as too large (HTTP 413). {_NGINX_REMEDY}"
        return errors.from_code(code_pb2.INVALID_ARGUMENT, message)
    if details == WRITE_FAILED:
        details = f"the stream ended while a message was being sent. {STREAM_LIMIT_REMEDY}"
    elif _RESET_BY_PROXY in details:
        details = f"{details}. {STREAM_LIMIT_REMEDY}"
    # gRPC reports a chain of errors that ends with the root cause.
    cause = details.removesuffix(": OK").rstrip("]").rpartition(": ")[2]
    cause = re.sub(r" \(\d+\)$", "", cause)  # Older versions of grpcio append the error number.
    if has_reached_broker and cause == SOCKET_CLOSED:
        # These settings have worked before, so advice about TLS would mislead.
        return errors.Unreachable(address, "the connection was closed")
    if fault := _describe_tls_error(details, cause):
        return errors.from_code(code, f"{address}: {fault}")
    if code == code_pb2.UNAVAILABLE:
        return errors.Unreachable(address, cause or "unavailable")
    return errors.from_code(code, f"{address}: {details}")


def _describe_tls_error(details: str, cause: str) -> str:
    """Translate a TLS error into a message with a remedy. Return an empty string for other
    errors.
    """
    if any(phrase in details for phrase in _HOST_MISMATCH):
        return "the certificate does not match the host name. Connect with a name listed in the certificate"
    if "certificate has expired" in details:
        return (
            "the certificate has expired. Renew the broker's certificate, or its CA certificate if "
            "that has expired. If both are valid, correct this machine's clock"
        )
    if "certificate is not yet valid" in details:
        return "the certificate is not valid yet. Check its start date and this machine's clock"
    if "ALERT_CERTIFICATE_EXPIRED" in details:
        return "the client certificate has expired. Renew the one in ANVILMQ_CLIENT_CERT_FILE"
    if "CERTIFICATE_VERIFY_FAILED" in details:
        # Older versions of grpcio do not say why the verification failed.
        return (
            f"the certificate is not trusted ({cause}). Set ANVILMQ_CA_FILE to the CA certificate "
            "that signed it, and check that neither has expired"
        )
    if "WRONG_VERSION_NUMBER" in details:
        return "the server does not use TLS. Use anvilmq:// instead of anvilmqs://"
    if cause == SOCKET_CLOSED or "CERTIFICATE_REQUIRED" in details:
        return (
            "the server closed the connection. If it requires TLS, use anvilmqs://. "
            "If it requires a client certificate, set ANVILMQ_CLIENT_CERT_FILE. "
            "It may also be at its connection limit, in which case it logs connection_limit_reached"
        )
    return ""
