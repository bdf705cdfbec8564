"""Contents of a Broker's NetworkPolicy. These tests check the manifest, not its enforcement."""

from typing import Any

from tests.unit.operator_.builders import KEDA
from tests.unit.operator_.rendering import FULL, rendered

MONITORING = {"podSelector": {"matchLabels": {"app": "prometheus"}}}


def policies(spec: dict[str, Any]) -> list[dict[str, Any]]:
    return [item for item in rendered(spec) if item["kind"] == "NetworkPolicy"]


def ingress(**desired: Any) -> list[dict[str, Any]]:
    (policy,) = policies({"networkPolicy": {"enabled": True, **desired}})
    rules: list[dict[str, Any]] = policy["spec"]["ingress"]
    return rules


def test_policy_is_disabled_by_default() -> None:
    assert policies({}) == policies({"networkPolicy": {"from": [KEDA]}}) == []


def test_policy_restricts_only_ingress_to_the_broker_pod() -> None:
    (policy,) = policies(FULL)
    pod = rendered(FULL)[-1]["spec"]["template"]["metadata"]["labels"]
    selected = policy["spec"]["podSelector"]["matchLabels"]
    assert selected
    assert selected.items() <= pod.items()
    assert policy["spec"]["policyTypes"] == ["Ingress"]
    assert policy["metadata"]["namespace"] == "shop"


def test_namespace_pods_and_the_operator_can_access_only_the_grpc_port() -> None:
    (rule,) = ingress()
    own, operator = rule["from"]
    assert own == {"podSelector": {}}
    # Separate peers would allow every pod in the operator's namespace, as well as pods that copy
    # its label.
    assert operator == {
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "anvilmq-system"}},
        "podSelector": {"matchLabels": {"app.kubernetes.io/name": "anvilmq-operator"}},
    }
    assert rule["ports"] == [{"port": "grpc", "protocol": "TCP"}]


def test_additional_peers_are_copied_unchanged() -> None:
    (rule,) = ingress(**{"from": [KEDA]})
    assert rule["from"][2:] == [KEDA]


def test_metrics_port_is_open_only_to_listed_peers() -> None:
    clients, metrics = ingress(metricsFrom=[MONITORING])
    assert MONITORING not in clients["from"]
    assert metrics == {"from": [MONITORING], "ports": [{"port": "http", "protocol": "TCP"}]}


def test_policy_ports_match_the_container_ports() -> None:
    (container,) = rendered(FULL)[-1]["spec"]["template"]["spec"]["containers"]
    port_names = {item["name"] for item in container["ports"]}
    (policy,) = policies(FULL)
    assert {
        port["port"] for rule in policy["spec"]["ingress"] for port in rule["ports"]
    } == port_names
