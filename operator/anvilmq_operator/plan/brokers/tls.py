"""Decides when the operator issues or renews the certificate of a Broker's gRPC port."""

from __future__ import annotations

from anvilmq_operator import certificates
from anvilmq_operator.model import Tls
from anvilmq_operator.plan.brokers.broker import Manifest, Observed
from anvilmq_operator.render import names as n
from anvilmq_operator.render import tokens


def is_issued(observed: Observed, settings: Tls) -> bool:
    """Return whether the broker gets the operator's certificate. A user's own takes precedence."""
    has_own = observed.tls is not None and observed.tls["metadata"]["name"] == n.TLS
    return settings.enabled and settings.auto_certificate and not has_own


def update(observed: Observed, now_ms: int) -> Manifest | None:
    """Return the Secret with the operator's certificate, or None if it needs no change."""
    names = observed.names
    current = {name: tokens.decoded(observed.tls, name) for name in certificates.FILES}
    files = certificates.ensure(current, names.certificate_hosts, now_ms)
    if observed.tls is not None and files == current:
        return None
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": names.metadata(n.AUTO_TLS),
        "type": "Opaque",
        "data": tokens.encoded(files),
    }
