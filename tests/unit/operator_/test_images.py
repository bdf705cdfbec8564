"""Neither the operator nor the examples pull an image name that the project does not publish."""

import re

import pytest

from tests.unit.operator_.rendering import rendered
from tests.unit.repository.tree import ROOT


@pytest.mark.parametrize(
    ("image", "policy"),
    [
        ("anvilmq/broker", "Never"),
        ("anvilmq/broker:0.1.0", "Never"),
        (f"anvilmq/broker:0.1.0@sha256:{'0' * 64}", "Always"),
        ("registry.test/anvilmq/broker:0.1.0", "Always"),
    ],
)
def test_unpublished_broker_image_is_never_pulled(image, policy):
    (container,) = rendered({"imagePullPolicy": "Always"}, {"image": image})[-1]["spec"][
        "template"
    ]["spec"]["containers"]
    assert (container["image"], container["imagePullPolicy"]) == (image, policy)


def test_example_manifests_use_a_reserved_registry_name_or_an_official_image():
    paths = [*(ROOT / "examples").rglob("*.yaml"), *(ROOT / "deploy").glob("*/*.yaml")]
    hosts = {
        host
        for path in paths
        for host in re.findall(r'\b(?:image|repository): "?([\w.-]+)', path.read_text())
    }
    assert hosts == {"registry.example.com", "busybox"}
