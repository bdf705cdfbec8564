"""The checks of `anvilmq doctor` on the gateway that responded: its certificates and its load."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from anvilmq.tooling import time_text
from anvilmq_cli.admin.findings import Finding
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoResponse

_BUSY_SHARE: Final = 0.8
_MAX_GATEWAYS: Final = 4
_RENEW: Final = "Renew it. The broker reloads the file without a restart."


def check_certificates(info: GetServerInfoResponse) -> Iterator[Finding]:
    """Yield a finding for each certificate that the broker uses."""
    for certificate in info.certificates:
        left_ms = certificate.expires_at_ms - info.now_at_ms
        if left_ms <= 0:
            detail = f"{certificate.name} expired {time_text.short(-left_ms)} ago"
            yield Finding("certificate", "failed", detail, _RENEW)
            continue
        detail = f"{certificate.name} expires in {time_text.short(left_ms)}"
        if certificate.renewal_overdue:
            yield Finding("certificate", "warning", detail, _RENEW)
        else:
            yield Finding("certificate", "ok", detail)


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
