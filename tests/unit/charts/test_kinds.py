"""Conventions that every CRD follows."""

import runpy
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from anvilmq_manifests import inline

ROOT = Path(__file__).resolve().parents[3]
KINDS = {
    path.stem: yaml.load(path.read_text(), yaml.CSafeLoader)
    for path in sorted((ROOT / "crds").glob("*.yaml"))
}


def schema(kind: str) -> dict[str, Any]:
    """Return the schema of the CRD's only version."""
    (version,) = KINDS[kind]["spec"]["versions"]
    result: dict[str, Any] = version["schema"]["openAPIV3Schema"]
    return result


def fields(node: dict[str, Any], path: str = "") -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the path and schema of every nested field."""
    for name, field in node.get("properties", {}).items():
        yield f"{path}.{name}", field
        yield from fields(field, f"{path}.{name}")
    for key in ("items", "additionalProperties"):
        if isinstance(node.get(key), dict):
            yield f"{path}[]", node[key]
            yield from fields(node[key], f"{path}[]")


def job_of(kind: str) -> dict[str, Any]:
    """Return the CRD's job schema without its top-level description."""
    spec = schema(kind)["properties"]["spec"]["properties"]
    fragment = (
        spec["jobTemplate"]
        if kind == "jobschedulers"
        else spec["nodes"]["items"]["properties"]["job"]
    )
    return {key: value for key, value in fragment.items() if key != "description"}


def test_generated_files_match_the_crds() -> None:
    assert runpy.run_path(str(ROOT / "tools" / "crds.py"))["stale_files"]() == []


@pytest.mark.parametrize("kind", KINDS)
def test_every_field_is_described(kind: str) -> None:
    bare = [
        path
        for path, field in fields(schema(kind))
        if not path.endswith("[]") and path not in (".apiVersion", ".kind", ".metadata")
        if not path.startswith(".metadata.") and not field.get("description")
    ]
    assert bare == []


@pytest.mark.parametrize("kind", KINDS)
def test_every_string_list_map_and_number_is_bounded(kind: str) -> None:
    loose = []
    for path, field in fields(schema(kind)):
        is_text = field.get("type") == "string" or "x-kubernetes-int-or-string" in field
        if is_text and not {"maxLength", "enum"} & field.keys():
            loose.append(path)
        if field.get("type") == "array" and "maxItems" not in field:
            loose.append(path)
        if isinstance(field.get("additionalProperties"), dict) and "maxProperties" not in field:
            loose.append(path)
        is_open = field.get("type") == "object" and "x-kubernetes-preserve-unknown-fields" in field
        if is_open and "maxProperties" not in field:
            loose.append(path)
        # A generation has no upper bound.
        ends = {"minimum"} if path.endswith(".observedGeneration") else {"minimum", "maximum"}
        if field.get("type") == "integer" and not ends <= field.keys():
            loose.append(path)
        if field.get("type") == "number":
            loose.append(path)
    assert loose == []


def test_schedulers_and_templates_share_the_job_schema() -> None:
    templated = job_of("flowtemplates")
    # Every run of a scheduler would have the same custom ID.
    shared = {name: field for name, field in templated["properties"].items() if name != "customId"}
    step = schema("flowtemplates")["properties"]["spec"]["properties"]["steps"]["items"][
        "properties"
    ]["job"]
    handler = {name: step["properties"][name] for name in ("pod", "http", *inline.POD_OPTIONS)}
    scheduled = job_of("jobschedulers")
    # Only the pod of a step can refer to parameters and results, so its description differs.
    handler["pod"] = handler["pod"] | {"description": scheduled["properties"]["pod"]["description"]}
    assert scheduled["properties"] == shared | handler
    rules = [rule for rule in step["x-kubernetes-validations"] if "workspace" not in rule["rule"]]
    assert scheduled["x-kubernetes-validations"] == rules


@pytest.mark.parametrize("kind", KINDS)
def test_every_kind_is_namespaced_has_a_status_and_belongs_to_the_category(kind: str) -> None:
    spec = KINDS[kind]["spec"]
    (version,) = spec["versions"]
    assert (spec["group"], spec["scope"], version["name"]) == (
        "anvilmq.io",
        "Namespaced",
        "v1alpha1",
    )
    assert spec["names"]["categories"] == ["anvilmq"]
    assert "shortNames" not in spec["names"]
    assert version["subresources"] == {"status": {}}
    undescribed = [
        one["name"] for one in version["additionalPrinterColumns"] if not one.get("description")
    ]
    assert undescribed in ([], ["Age"])
    status = schema(kind)["properties"]["status"]["properties"]
    assert {"observedGeneration", "conditions"} <= status.keys()
    # kopf stores only finalizer progress, and only FlowRuns have a finalizer.
    assert ("kopf" in status) == (kind == "flowruns")
    assert status["conditions"]["x-kubernetes-list-map-keys"] == ["type"]


@pytest.mark.parametrize("kind", KINDS)
def test_argo_cd_never_prunes_or_deletes_a_crd(kind: str) -> None:
    assert (
        KINDS[kind]["metadata"]["annotations"]["argocd.argoproj.io/sync-options"]
        == "Prune=false,Delete=false"
    )


@pytest.mark.parametrize("kind", KINDS)
def test_new_resource_has_an_unobserved_generation(kind: str) -> None:
    assert schema(kind)["properties"]["status"]["default"] == {"observedGeneration": -1}


@pytest.mark.parametrize("kind", KINDS)
def test_kubectl_get_shows_a_reason_and_no_postgres_columns(kind: str) -> None:
    (version,) = KINDS[kind]["spec"]["versions"]
    paths = {
        column["jsonPath"]
        for column in version["additionalPrinterColumns"]
        if not column.get("priority")
    }
    assert paths & {
        ".status.reason",
        *(f'.status.conditions[?(@.type=="{name}")].reason' for name in ("Ready", "Succeeded")),
    }
    assert not paths & {".status.leader", ".status.epoch", ".status.readyReplicas"}
