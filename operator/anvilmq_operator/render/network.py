"""Renders a Broker's ServiceAccount, Services and NetworkPolicy."""

from typing import Any, Final

from anvilmq_operator.model import EffectiveBroker
from anvilmq_operator.render import names as n

_HEADLESS_SELECTOR: Final = {**n.SELECTOR, n.PART_OF: n.LABELS[n.PART_OF]}
"""Selects the same pods as the client Service. Some policies deny two equal selectors."""


def account(names: n.Names, broker: EffectiveBroker) -> dict[str, Any]:
    """Render the pod's ServiceAccount, which has no permissions."""
    return {
        "apiVersion": "v1",
        "kind": "ServiceAccount",
        "metadata": names.metadata(
            n.NAME, annotations=dict(broker.spec.service_account.annotations)
        ),
        "automountServiceAccountToken": False,
    }


def service(names: n.Names, broker: EffectiveBroker) -> dict[str, Any]:
    """Render the client Service. Clients reconnect faster through a ClusterIP than through a
    headless Service.
    """
    return {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": names.metadata(n.NAME, annotations=dict(broker.spec.service.annotations)),
        "spec": {"type": "ClusterIP", "selector": dict(n.SELECTOR), "ports": [_grpc_port(broker)]},
    }


def headless(names: n.Names, broker: EffectiveBroker) -> dict[str, Any]:
    """Render the headless Service, which also exposes metrics and health checks."""
    annotations = {n.DEFAULT_GATEWAYS: "1"} if broker.defaults_to_one_gateway else {}
    return {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": names.metadata(n.HEADLESS, annotations=annotations),
        "spec": {
            "clusterIP": "None",
            # With several replicas, KEDA must resolve this name to those that can respond.
            **({} if broker.uses_postgres else {"publishNotReadyAddresses": True}),
            "selector": dict(_HEADLESS_SELECTOR),
            "ports": [
                _grpc_port(broker),
                {"name": "http", "port": n.HTTP_PORT, "protocol": "TCP", "targetPort": "http"},
            ],
        },
    }


def _grpc_port(broker: EffectiveBroker) -> dict[str, Any]:
    # Without appProtocol, a service mesh infers plaintext HTTP/2 from the port's name.
    protocol = "tls" if broker.spec.tls.enabled else "kubernetes.io/h2c"
    return {
        "name": "grpc",
        "port": n.GRPC_PORT,
        "protocol": "TCP",
        "targetPort": "grpc",
        "appProtocol": protocol,
    }


def policy(names: n.Names, broker: EffectiveBroker) -> dict[str, Any]:
    """Render a NetworkPolicy that allows the namespace's pods, the operator and the peers in the
    spec.
    """
    desired = broker.spec.network_policy
    operator = {
        # Both selectors must be in one peer, because a pod in any namespace could use the
        # operator's label.
        "namespaceSelector": {
            "matchLabels": {"kubernetes.io/metadata.name": broker.operator_namespace}
        },
        "podSelector": {"matchLabels": {"app.kubernetes.io/name": n.MANAGER}},
    }
    rules = [allow("grpc", {"podSelector": {}}, operator, *desired.from_)]
    if desired.metrics_from:
        rules.append(allow("http", *desired.metrics_from))
    if broker.uses_postgres:
        # Replicas forward requests to the leader, and the operator reads each replica's status.
        rules += [
            allow("link", {"podSelector": {"matchLabels": dict(n.SELECTOR)}}),
            allow("http", operator),
        ]
    return ingress_policy(names.metadata(n.NAME), n.SELECTOR, rules)


def allow(port: str, *peers: dict[str, Any]) -> dict[str, Any]:
    """Render an ingress rule that lets the peers connect to a named port."""
    return {"from": list(peers), "ports": [{"port": port, "protocol": "TCP"}]}


def ingress_policy(
    metadata: dict[str, Any], selector: dict[str, str], rules: list[dict[str, Any]]
) -> dict[str, Any]:
    """Render a NetworkPolicy that restricts incoming connections to the selected pods."""
    return {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": metadata,
        "spec": {
            "podSelector": {"matchLabels": dict(selector)},
            "policyTypes": ["Ingress"],
            "ingress": rules,
        },
    }
