"""The generated JSON schemas reject unknown fields and contain no Kubernetes extensions."""

import json
import runpy
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import msgspec
import pytest
import yaml

from anvilmq_operator.model import BrokerDefaults

ROOT: Final = Path(__file__).resolve().parents[3]
SCHEMAS: Final = {
    path.stem: json.loads(path.read_text())
    for path in sorted((ROOT / "deploy" / "schemas").rglob("*.json"))
}
VALUES: Final = json.loads((ROOT / "charts" / "anvilmq" / "values.schema.json").read_text())
OPEN: Final = {
    ".metadata",
    ".spec.jobTemplate.data",
    ".spec.nodes[].job.data",
    ".spec.steps[].job.data",
    ".spec.podTemplate.affinity",
    ".spec.podTemplate.metadata",
    ".spec.podTemplate.spec",
    ".spec.handlers[].pod.metadata",
    ".spec.handlers[].pod.spec",
    ".spec.jobTemplate.pod.metadata",
    ".spec.jobTemplate.pod.spec",
    ".spec.steps[].job.pod.metadata",
    ".spec.steps[].job.pod.spec",
    ".spec.finally[].job.data",
    ".spec.finally[].job.pod.metadata",
    ".spec.finally[].job.pod.spec",
    ".spec.podDefaults.metadata",
    ".spec.podDefaults.spec",
    ".spec.env[].valueFrom",
    ".status.kopf",
}
"""The only objects that accept arbitrary fields."""
to_json_schema: Final = runpy.run_path(str(ROOT / "tools" / "crds.py"))["to_json_schema"]


def nodes(node: dict[str, Any], path: str = "") -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the path and contents of the schema and all of its subschemas."""
    yield path, node
    for name, field in node.get("properties", {}).items():
        yield from nodes(field, f"{path}.{name}")
    for key in ("items", "additionalProperties"):
        if isinstance(node.get(key), dict):
            yield from nodes(node[key], f"{path}[]")


def test_each_kind_has_a_schema_with_the_conventional_file_name() -> None:
    assert sorted(SCHEMAS) == [
        f"{kind}_v1alpha1"
        for kind in ("broker", "flowrun", "flowtemplate", "jobscheduler", "queue", "workerpool")
    ]
    for name, schema in SCHEMAS.items():
        (kind,) = schema["properties"]["kind"]["enum"]
        assert name == f"{kind.lower()}_v1alpha1"
        assert schema["properties"]["apiVersion"]["enum"] == ["anvilmq.io/v1alpha1"]
        assert {"apiVersion", "kind", "metadata"} <= set(schema["required"])


@pytest.mark.parametrize("name", SCHEMAS)
def test_only_free_form_objects_accept_unknown_fields(name: str) -> None:
    objects = {path: node for path, node in nodes(SCHEMAS[name]) if node.get("type") == "object"}
    loose = {
        path for path, node in objects.items() if node.get("additionalProperties") in (None, True)
    }
    assert loose <= OPEN


@pytest.mark.parametrize("name", SCHEMAS)
def test_kubernetes_extensions_are_removed(name: str) -> None:
    left = {
        key
        for _, node in nodes(SCHEMAS[name])
        for key in node
        if key.startswith("x-") or key == "nullable"
    }
    assert left == set()


def test_int_or_string_field_drops_its_type() -> None:
    quantity = {
        "type": "string",
        "x-kubernetes-int-or-string": True,
        "anyOf": [{"type": "integer"}],
    }
    assert to_json_schema(quantity) == {"anyOf": [{"type": "integer"}]}


def test_nullable_field_accepts_the_null_type() -> None:
    assert to_json_schema({"type": "string", "nullable": True}) == {"type": ["string", "null"]}
    assert to_json_schema({"nullable": True, "x-kubernetes-preserve-unknown-fields": True}) == {}


def test_chart_broker_defaults_match_the_broker_schema() -> None:
    spec = SCHEMAS["broker_v1alpha1"]["properties"]["spec"]["properties"]
    defaults = VALUES["properties"]["brokerDefaults"]["properties"]
    assert set(defaults) == {field.encode_name for field in msgspec.structs.fields(BrokerDefaults)}
    assert set(defaults["backup"]["properties"]) == {
        "s3",
        "schedule",
        "keep",
        "restoreFrom",
        "restoreHold",
    }
    assert defaults["backup"]["properties"]["restoreFrom"]["enum"] == ["auto", "never"]
    assert set(defaults["storage"]["properties"]) == {"size", "storageClassName", "accessMode"}
    for name in defaults.keys() - {"storage", "backup"}:
        assert defaults[name] == spec[name]
    for name, field in defaults["storage"]["properties"].items():
        assert field == spec["storage"]["properties"][name]


def test_operator_has_the_documented_requests() -> None:
    defaults = yaml.safe_load((ROOT / "charts" / "anvilmq" / "values.yaml").read_text())
    assert defaults["resources"]["requests"] == {"cpu": "50m", "memory": "128Mi"}
