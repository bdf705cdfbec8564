"""The memory that a pod gets after an out-of-memory kill."""

import pytest

from anvilmq_manifests.specs import MemoryGrowth
from anvilmq_pods import memory


def resources(request=None, limit=None):
    amounts = {"requests": request, "limits": limit}
    return {kind: {"memory": amount} for kind, amount in amounts.items() if amount}


def pod(main, **spec):
    containers = [
        {"name": "main", "resources": main},
        {"name": "other", "resources": resources("8Mi", "8Mi")},
    ]
    return {"metadata": {"annotations": {}}, "spec": {"containers": containers, **spec}}


def grown(killed, template, **growth):
    kills = memory.of_containers(killed, ["main"])
    memory.grow(template, MemoryGrowth(**{"max": "1Gi"} | growth), kills)
    return template["spec"]


@pytest.mark.parametrize(
    ("before", "growth", "after"),
    [
        (resources("100Mi", "300Mi"), {"factor_percent": 150}, resources("150Mi", "450Mi")),
        (resources("100M", "100M"), {}, resources("191Mi", "191Mi")),
        (resources("400M", "400M"), {"max": "500M"}, resources("500M", "500M")),
        (resources(request="600Mi"), {}, resources(request="1Gi")),
        (resources(limit="64Mi"), {}, resources(limit="128Mi")),
        (resources("2Gi", "2Gi"), {}, resources("2Gi", "2Gi")),
        ({}, {}, {}),
    ],
)
def test_only_the_killed_container_grows(before, growth, after):
    main, other = grown(pod(before), pod(dict(before)), **growth)["containers"]
    assert main["resources"] == after
    assert other["resources"] == resources("8Mi", "8Mi")


def test_manifest_that_was_corrected_to_more_memory_wins():
    spec = grown(pod(resources("64Mi", "64Mi")), pod(resources("256Mi", "512Mi")))
    assert spec["containers"][0]["resources"] == resources("256Mi", "512Mi")


def test_resources_of_the_whole_pod_grow():
    killed = pod({}, resources=resources("64Mi", "128Mi"))
    spec = grown(killed, pod({}, resources=resources("64Mi", "128Mi")))
    assert spec["resources"] == resources("128Mi", "256Mi")
    assert spec["containers"][0]["resources"] == {}
