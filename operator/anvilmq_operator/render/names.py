"""Names, labels, ports and common metadata for a Broker's objects."""

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from anvilmq_operator import model

NAME: Final = "anvilmq"
HEADLESS: Final = "anvilmq-headless"
BINDING: Final = "anvilmq-binding"
ADMIN: Final = "anvilmq-admin"
VIEWER: Final = "anvilmq-viewer"
TLS: Final = "anvilmq-tls"
AUTO_TLS: Final = "anvilmq-auto-tls"
LINK: Final = "anvilmq-link"
DASHBOARD: Final = "anvilmq-dashboard"
MIGRATION: Final = "anvilmq-migrate"
RESTORE: Final = "anvilmq-restore"
POD: Final = "anvilmq-0"
CLAIM: Final = "data-anvilmq-0"
GRPC_PORT: Final = 50051
LINK_PORT: Final = 50052
HTTP_PORT: Final = 9090
DASHBOARD_PORT: Final = 8080
COMPONENT: Final = "app.kubernetes.io/component"
PART_OF: Final = "app.kubernetes.io/part-of"
MANAGED_BY: Final = "app.kubernetes.io/managed-by"
MANAGER: Final = "anvilmq-operator"
DEFAULT_GATEWAYS: Final = f"{model.GROUP}/default-gateways"
"""Annotation on the headless Service of a Broker that has one gateway while its resources are the
defaults.
"""
IMAGE: Final = f"{model.GROUP}/image"
"""Annotation on a broker's workload that records the requested image, which a webhook may rewrite
in the pod template.
"""
POD_REVISION: Final = f"{model.GROUP}/pod-revision"
"""Annotation on a broker's pod that records its `revisions.Revision`."""
DEFAULTS: Final = f"{model.GROUP}/defaults"
"""Annotation on a broker's workload that records the `brokerDefaults` used to render its pod."""
SPEC_HASH: Final = f"{model.GROUP}/spec-hash"
"""Annotation that identifies the spec which the operator last applied to an object."""

SELECTOR: Final = {
    "app.kubernetes.io/name": "anvilmq",
    COMPONENT: "broker",
    "anvilmq.io/broker": model.BROKER_NAME,
}
"""Labels that select the broker pod. Never change them, because a StatefulSet's selector is
immutable.
"""
LABELS: Final = {**SELECTOR, PART_OF: "anvilmq", MANAGED_BY: MANAGER}


class Names(msgspec.Struct, frozen=True):
    """Builds names and metadata from a Broker's namespace, UID and `spec.commonLabels`."""

    namespace: str
    uid: str
    common_labels: dict[str, str] = msgspec.field(default_factory=dict)

    @property
    def host(self) -> str:
        """The broker's in-cluster host name."""
        return f"{NAME}.{self.namespace}.svc"

    @property
    def certificate_hosts(self) -> tuple[str, ...]:
        """The names by which clients in the cluster can reach the broker."""
        return (
            NAME,
            f"{NAME}.{self.namespace}",
            self.host,
            f"{self.host}.cluster.local",
            f"*.{HEADLESS}.{self.namespace}.svc",
        )

    @property
    def dashboard_host(self) -> str:
        """The dashboard's in-cluster host name."""
        return f"{DASHBOARD}.{self.namespace}.svc"

    def uri(self, *, tls: bool) -> str:
        """Return the URL that clients connect to."""
        return f"{'anvilmqs' if tls else 'anvilmq'}://{self.host}:{GRPC_PORT}"

    def metadata(
        self, name: str, labels: Mapping[str, str] = LABELS, **more: Any
    ) -> dict[str, Any]:
        """Build the metadata for an object that the Broker owns. The Broker's own labels are not
        copied.
        """
        return {
            "name": name,
            "namespace": self.namespace,
            "labels": {**self.common_labels, **labels},
            "ownerReferences": [self.owner()],
            **{key: value for key, value in more.items() if value},
        }

    def owner(self) -> dict[str, Any]:
        """Build an owner reference to the Broker."""
        return {
            "apiVersion": model.API_VERSION,
            "kind": model.BROKER,
            "name": model.BROKER_NAME,
            "uid": self.uid,
            "controller": True,
            "blockOwnerDeletion": True,
        }
