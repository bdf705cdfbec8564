"""TLS Secrets."""

import base64

from tests.support import certificates
from tools.cluster.kubectl import Object


def tls_secret(namespace: str) -> Object:
    """Return the Secret that cert-manager would create for the example Certificate."""
    pair = certificates.self_signed("anvilmq", "anvilmq", f"anvilmq.{namespace}.svc")
    values = {"tls.crt": pair.certificate, "tls.key": pair.key, "ca.crt": pair.certificate}
    data = {name: base64.b64encode(value).decode() for name, value in values.items()}
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": "anvilmq-tls"},
        "type": "kubernetes.io/tls",
        "data": data,
    }
