"""Rendering of a Broker's manifests. The expected output is in `golden/`."""

from pathlib import Path
from typing import Any

import pytest
import yaml

from anvilmq_broker.app import settings as broker_settings
from anvilmq_operator.render import tokens as t
from tests.unit.operator_.rendering import FULL, TOKENS, rendered

GOLDEN = Path(__file__).parent / "golden"


@pytest.mark.parametrize(("name", "spec", "ca"), [("empty", {}, None), ("full", FULL, "PEM")])
def test_manifests_match_the_golden_files(name: str, spec: dict[str, Any], ca: str | None) -> None:
    actual = yaml.safe_dump_all(rendered(spec, ca=ca), sort_keys=False)
    assert actual == (GOLDEN / f"{name}.yaml").read_text()


def test_broker_accepts_the_rendered_environment() -> None:
    for spec in ({}, FULL, {"auth": {"mode": "None"}}):
        (container,) = rendered(spec)[-1]["spec"]["template"]["spec"]["containers"]
        environ = {item["name"]: item["value"] for item in container["env"]}
        files = {name for name in environ if name.endswith("_FILE")}
        # The mounted files exist only in the pod, so expect exactly one error for each.
        if files:
            with pytest.raises(broker_settings.SettingsInvalid) as rejected:
                broker_settings.read([], environ)
            assert len(rejected.value.problems) == len(files), rejected.value.problems
        else:
            broker_settings.read([], environ)


@pytest.mark.parametrize(
    ("spec", "is_kept"), [({}, False), ({"image": "registry.test/pinned:1"}, True)]
)
def test_only_a_broker_without_an_image_follows_the_operators_default(spec, is_kept):
    before, after = (
        rendered(spec, {"image": f"registry.test/default:{tag}"})[-1] for tag in (1, 2)
    )
    assert (before == after) == is_kept


def test_rendering_is_deterministic() -> None:
    assert rendered(FULL) == rendered(FULL)


def test_unset_fields_use_the_chart_defaults() -> None:
    defaults = {
        "image": "registry.test/mirror:1",
        "imagePullPolicy": "Always",
        "storage": {"size": "20Gi", "storageClassName": "slow"},
        "resources": {"requests": {"memory": "256Mi"}},
        "podTemplate": {"priorityClassName": "low", "nodeSelector": {"disk": "ssd"}},
    }
    stateful_set = rendered({"podTemplate": {"priorityClassName": "high"}}, defaults)[-1]["spec"]
    pod = stateful_set["template"]["spec"]
    assert (pod["priorityClassName"], pod["nodeSelector"]) == (
        "high",
        {"disk": "ssd", "kubernetes.io/os": "linux"},
    )
    assert pod["containers"][0]["image"] == "registry.test/mirror:1"
    assert pod["containers"][0]["imagePullPolicy"] == "Always"
    claim = stateful_set["volumeClaimTemplates"][0]["spec"]
    assert (claim["resources"]["requests"]["storage"], claim["storageClassName"]) == (
        "20Gi",
        "slow",
    )


def test_stateful_set_always_retains_its_claim() -> None:
    policy = rendered({})[-1]["spec"]["persistentVolumeClaimRetentionPolicy"]
    assert policy == {"whenDeleted": "Retain", "whenScaled": "Retain"}


def test_operator_labels_cannot_be_overridden() -> None:
    labels = rendered(FULL)[-1]["spec"]["template"]["metadata"]["labels"]
    assert labels["app.kubernetes.io/name"] == "anvilmq"
    assert labels["team"] == "platform"


def test_repr_hides_tokens() -> None:
    assert "admin-token" not in repr(TOKENS)


def test_empty_token_file_is_rebuilt_from_the_published_tokens() -> None:
    empty = {"metadata": {}, "data": t.encoded({"token": "old-admin", "tokens.yaml": ""})}
    binding = {"metadata": {}, "data": t.encoded({"token": "old-binding"})}
    actual = t.decide(empty, binding, "", t.NewTokens("a", "b"))
    assert (actual.admin, actual.binding, actual.is_rotating) == ("old-admin", "old-binding", False)
    assert {item["name"] for item in yaml.safe_load(actual.file)} == {
        "admin",
        "binding",
        "anvilmq-viewer",
    }


@pytest.mark.parametrize("ids", [{}, {"runAsUser": 1234, "fsGroup": 5678}])
def test_security_context_replaces_the_default_ids(ids):
    context = rendered({"podTemplate": {"securityContext": ids}})[-1]["spec"]["template"]["spec"][
        "securityContext"
    ]
    assert {
        name: context[name] for name in context.keys() & {"runAsUser", "runAsGroup", "fsGroup"}
    } == ids
    assert context["runAsNonRoot"]
