"""Decides when the operator issues or renews the certificate of a Broker's gRPC port."""

from anvilmq_operator import certificates
from anvilmq_operator.model import Storage, Tls
from anvilmq_operator.plan.brokers.broker import Manifest, Observed
from anvilmq_operator.render import names as n
from anvilmq_operator.render import tokens


def is_issued(observed: Observed, settings: Tls) -> bool:
    """Return whether the broker gets the operator's certificate. A user's own takes precedence."""
    has_own = observed.tls is not None and observed.tls["metadata"]["name"] == n.TLS
    return settings.enabled and settings.auto_certificate and not has_own


def update(observed: Observed, storage: Storage, now_ms: int) -> Manifest | None:
    """Return the Secret with the operator's certificate, or None if it needs no change.

    Like the tokens, it is kept as long as the data, so that clients trust a recreated Broker.
    """
    names = observed.names
    current = {name: tokens.decoded(observed.tls, name) for name in certificates.FILES}
    files = certificates.ensure(current, names.certificate_hosts, now_ms)
    needs_owner = not storage.outlives_broker
    if observed.tls is not None and files == current:
        owners = observed.tls["metadata"].get("ownerReferences") or ()
        has_owner = any(owner["uid"] == observed.broker.uid for owner in owners)
        if has_owner == needs_owner:
            return None
    metadata = names.metadata(n.AUTO_TLS)
    if not needs_owner:
        del metadata["ownerReferences"]
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": metadata,
        "type": "Opaque",
        "data": tokens.encoded(files),
    }
