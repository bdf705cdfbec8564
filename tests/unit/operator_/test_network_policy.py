"""Who is let in by the NetworkPolicy of a Broker. No cluster of the tests enforces one: its text is all there is to see."""

from __future__ import annotations

from typing import Any

from tests.unit.operator_.test_render import FULL, rendered

KEDA = {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "keda"}}}
MONITORING = {"podSelector": {"matchLabels": {"app": "prometheus"}}}


def policies(spec: dict[str, Any]) -> list[dict[str, Any]]:
    return [item for item in rendered(spec) if item["kind"] == "NetworkPolicy"]


def ingress(**desired: Any) -> list[dict[str, Any]]:
    (policy,) = policies({"networkPolicy": {"enabled": True, **desired}})
    rules: list[dict[str, Any]] = policy["spec"]["ingress"]
    return rules


def test_there_is_none_unless_it_is_asked_for() -> None:
    assert policies({}) == policies({"networkPolicy": {"from": [KEDA]}}) == []


def test_it_is_about_the_brokers_pod_and_about_who_comes_in_alone() -> None:
    (policy,) = policies(FULL)
    pod = rendered(FULL)[-1]["spec"]["template"]["metadata"]["labels"]
    selected = policy["spec"]["podSelector"]["matchLabels"]
    assert selected
    assert selected.items() <= pod.items()
    assert policy["spec"]["policyTypes"] == ["Ingress"]
    assert policy["metadata"]["namespace"] == "shop"


def test_pods_of_the_namespace_and_the_operator_reach_the_port_of_clients_and_nothing_else() -> None:
    (rule,) = ingress()
    own, operator = rule["from"]
    assert own == {"podSelector": {}}
    # Both in one peer: in two, every pod of the operator's namespace would be let in, and whoever borrows its label.
    assert operator == {
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "anvilmq-system"}},
        "podSelector": {"matchLabels": {"app.kubernetes.io/name": "anvilmq-operator"}},
    }
    assert rule["ports"] == [{"port": "grpc", "protocol": "TCP"}]


def test_who_is_named_besides_is_let_in_as_it_is_written() -> None:
    (rule,) = ingress(**{"from": [KEDA]})
    assert rule["from"][2:] == [KEDA]


def test_metrics_are_for_those_who_are_named_alone() -> None:
    clients, metrics = ingress(metricsFrom=[MONITORING])
    assert MONITORING not in clients["from"]
    assert metrics == {"from": [MONITORING], "ports": [{"port": "http", "protocol": "TCP"}]}


def test_its_ports_are_those_of_the_pod() -> None:
    (container,) = rendered(FULL)[-1]["spec"]["template"]["spec"]["containers"]
    port_names = {item["name"] for item in container["ports"]}
    (policy,) = policies(FULL)
    assert {port["port"] for rule in policy["spec"]["ingress"] for port in rule["ports"]} == port_names
