"""Apply the manifests in examples/kubernetes to an in-process operator and broker."""

from pathlib import Path
from typing import Final

import yaml

from anvilmq.admin import Admin
from anvilmq_proto.v1 import flow_service_pb2
from tests.unit.operator_.harness import OperatorHarness

DIRECTORY: Final = Path(__file__).resolve().parents[3] / "examples" / "kubernetes"


async def apply(harness: OperatorHarness, name: str) -> list[tuple[str, str]]:
    """Apply the AnvilMQ resources in a file, and return their kinds and names."""
    applied = []
    for body in yaml.safe_load_all((DIRECTORY / name).read_text(encoding="utf-8")):
        if not body["apiVersion"].startswith("anvilmq.io/"):
            continue
        kind, meta = body["kind"], body["metadata"]
        meta.setdefault("name", f"{meta.pop('generateName', '')}1")
        await harness.apply(kind, body)
        applied.append((kind, meta["name"]))
    return applied


async def test_definition_examples_are_applied(ready: OperatorHarness) -> None:
    for file in (
        "scheduler.yaml",
        "flowtemplate.yaml",
        "scheduler-flow.yaml",
        "queue.yaml",
        "graph.yaml",
    ):
        for kind, name in await apply(ready, file):
            assert kind == "WorkerPool" or ready.reason(kind, name) == "Applied", ready.status(
                kind, name
            )
    assert (await ready.scheduler("nightly-import")).problem_reason == ""


async def test_the_run_starts_a_flow_of_five_jobs(ready: OperatorHarness) -> None:
    await apply(ready, "flowtemplate.yaml")
    ((kind, name),) = await apply(ready, "flowrun.yaml")
    assert ready.reason(kind, name, "Succeeded") == "Running", ready.status(kind, name)
    request = flow_service_pb2.BatchGetFlowsRequest(flow_ids=[ready.status(kind, name)["flowId"]])
    (flow,) = (await Admin(ready.link._loopback).batch_get_flows(request)).flows
    # split-products, load-prices and thumbnails may start; load-products and publish wait for them.
    assert (flow.counts.waiting, flow.counts.waiting_children) == (3, 2)


async def test_broker_example_configures_the_stateful_set_and_network_policy(
    harness: OperatorHarness,
) -> None:
    await apply(harness, "broker.yaml")
    stateful = harness.api.get("StatefulSet", "anvilmq")["spec"]
    (claim,) = stateful["volumeClaimTemplates"]
    assert claim["spec"]["resources"]["requests"]["storage"] == "50Gi"
    assert claim["spec"]["storageClassName"] == "fast-ssd"
    pod = stateful["template"]["spec"]
    (container,) = pod["containers"]
    assert container["image"] == "registry.example.com/anvilmq/broker:1.4.0"
    assert {"name": "ANVILMQ_MAX_FLOW_NODES", "value": "2000"} in container["env"]
    assert (pod["priorityClassName"], pod["terminationGracePeriodSeconds"]) == (
        "production-high",
        90,
    )
    assert harness.api.get("NetworkPolicy", "anvilmq")["spec"]


async def test_broker_example_lets_keda_reach_the_http_port(harness: OperatorHarness) -> None:
    await apply(harness, "broker.yaml")
    rules = harness.api.get("NetworkPolicy", "anvilmq")["spec"]["ingress"]
    assert [rule["ports"][0]["port"] for rule in rules if "keda" in str(rule["from"])] == ["http"]
