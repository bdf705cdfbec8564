"""The JSON schemas that are made from crds/: closed, so that a field nobody knows is refused, and free of CEL's words."""

from __future__ import annotations

import json
import runpy
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import pytest

ROOT: Final = Path(__file__).resolve().parents[3]
SCHEMAS: Final = {
    path.stem: json.loads(path.read_text()) for path in sorted((ROOT / "deploy" / "schemas").rglob("*.json"))
}
VALUES: Final = json.loads((ROOT / "charts" / "anvilmq" / "values.schema.json").read_text())
OPEN: Final = {
    ".metadata",
    ".spec.jobTemplate.data",
    ".spec.nodes[].job.data",
    ".spec.podTemplate.affinity",
    ".status.kopf",
}
"""Where anything may stand; whatever else is an object says which fields or which values it has."""
to_json_schema: Final = runpy.run_path(str(ROOT / "scripts" / "crds.py"))["to_json_schema"]


def nodes(node: dict[str, Any], path: str = "") -> Iterator[tuple[str, dict[str, Any]]]:
    """Every schema in a schema, with its path."""
    yield path, node
    for name, field in node.get("properties", {}).items():
        yield from nodes(field, f"{path}.{name}")
    for key in ("items", "additionalProperties"):
        if isinstance(node.get(key), dict):
            yield from nodes(node[key], f"{path}[]")


def test_there_is_a_schema_for_each_kind_where_validators_look_for_it() -> None:
    assert sorted(SCHEMAS) == [f"{kind}_v1alpha1" for kind in ("broker", "flowrun", "flowtemplate", "jobscheduler")]
    for name, schema in SCHEMAS.items():
        (kind,) = schema["properties"]["kind"]["enum"]
        assert name == f"{kind.lower()}_v1alpha1"
        assert schema["properties"]["apiVersion"]["enum"] == ["anvilmq.io/v1alpha1"]
        assert {"apiVersion", "kind", "metadata"} <= set(schema["required"])


@pytest.mark.parametrize("name", SCHEMAS)
def test_every_object_is_closed_but_those_in_which_anything_may_stand(name: str) -> None:
    objects = {path: node for path, node in nodes(SCHEMAS[name]) if node.get("type") == "object"}
    loose = {path for path, node in objects.items() if node.get("additionalProperties") in (None, True)}
    assert loose <= OPEN


@pytest.mark.parametrize("name", SCHEMAS)
def test_nothing_is_left_that_only_an_api_server_understands(name: str) -> None:
    left = {key for _, node in nodes(SCHEMAS[name]) for key in node if key.startswith("x-") or key == "nullable"}
    assert left == set()


def test_a_quantity_may_be_a_number_or_a_text() -> None:
    quantity = {"type": "string", "x-kubernetes-int-or-string": True, "anyOf": [{"type": "integer"}]}
    assert to_json_schema(quantity) == {"anyOf": [{"type": "integer"}]}


def test_a_field_that_may_be_null_says_so_in_its_type() -> None:
    assert to_json_schema({"type": "string", "nullable": True}) == {"type": ["string", "null"]}
    assert to_json_schema({"nullable": True, "x-kubernetes-preserve-unknown-fields": True}) == {}


def test_defaults_for_brokers_in_the_chart_are_as_strict_as_a_brokers_spec() -> None:
    spec = SCHEMAS["broker_v1alpha1"]["properties"]["spec"]["properties"]
    defaults = VALUES["properties"]["brokerDefaults"]["properties"]
    assert set(defaults) == {"image", "imagePullPolicy", "imagePullSecrets", "storage", "resources", "podTemplate"}
    assert set(defaults["storage"]["properties"]) == {"size", "storageClassName", "accessMode"}
    for name in defaults.keys() - {"storage"}:
        assert defaults[name] == spec[name]
    for name, field in defaults["storage"]["properties"].items():
        assert field == spec["storage"]["properties"][name]
