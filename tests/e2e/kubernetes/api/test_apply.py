"""Applying a resource is idempotent, and `kubectl explain` documents it."""

import json

import pytest

from tests.e2e.kubernetes.resources import (
    broker,
    reference,
    run,
    scheduler,
    template,
)
from tools.cluster import examples
from tools.cluster.kubectl import Kubectl, Object

OBJECTS: list[Object] = [
    examples.load("broker.yaml")[0],
    *examples.definitions(),
    broker(
        storage={"size": "1Gi"},
        podTemplate={"labels": {"team": "a"}, "tolerations": [{"operator": "Exists"}]},
    ),
    scheduler(timeZone="Europe/Berlin", suspend=False),
    template(
        {"name": "root"},
        {"name": "a", "parent": "root"},
        params=[
            {"name": "p", "type": "Object", "default": None},
            {"name": "q", "type": "Integer", "enum": [1, 2]},
        ],
    ),
    run(params={"a": None, "b": {"c": [None, 1.5]}}),
]


@pytest.mark.parametrize("server_side", [True, False], ids=["server-side", "client-side"])
@pytest.mark.parametrize("manifest", OBJECTS, ids=reference)
def test_second_apply_changes_nothing(manifest: Object, server_side: bool, shared: Kubectl) -> None:
    apply = ["apply", "--validate=strict", *(["--server-side"] if server_side else []), "-f", "-"]
    resource = reference(manifest)
    try:
        shared(*apply, stdin=json.dumps(manifest))
        # Write a status as the operator would. Otherwise, the next write would also store the
        # default status.
        shared.patch(resource, {"status": {"observedGeneration": 1}}, "--subresource=status")
        first = shared.get(resource)["metadata"]
        shared(*apply, stdin=json.dumps(manifest))
        second = shared.get(resource)["metadata"]
        assert (second["generation"], second["resourceVersion"]) == (
            first["generation"],
            first["resourceVersion"],
        )
    finally:
        shared("delete", resource, "--ignore-not-found")


@pytest.mark.parametrize("kind", ["broker", "jobscheduler", "flowtemplate", "flowrun", "queue"])
def test_explain_describes_every_top_level_field(kind: str, shared: Kubectl) -> None:
    for path in (kind, f"{kind}.spec", f"{kind}.status"):
        assert "<no description>" not in shared("explain", path), path
