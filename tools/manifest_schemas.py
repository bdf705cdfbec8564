"""Generate the schemas with which the SDK checks manifests, from crds/ and the Kubernetes client's
model of a pod.
"""

import json
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import yaml
from kubernetes.client import models  # type: ignore[import-untyped, unused-ignore]

ROOT: Final = Path(__file__).resolve().parent.parent
OUTPUT: Final = ROOT / "manifests" / "anvilmq_manifests" / "schemas.json"
_KINDS: Final = ("flowruns", "flowtemplates", "jobschedulers", "queues", "workerpools")
_KEYWORDS: Final = (
    "type enum pattern required minimum maximum minLength maxLength minItems maxItems maxProperties"
)
_SCALARS: Final = {
    "str": "string",
    "datetime": "string",
    "int": "integer",
    "bool": "boolean",
    "float": "number",
}
_QUANTITIES: Final = ("limits", "requests", "overhead", "sizeLimit", "divisor")
"""The fields of a pod that hold quantities, which the Kubernetes client describes as strings."""


def generate() -> str:
    """Return the schemas of the resources' specs and of a pod template, with one schema per
    line.
    """
    schemas: dict[str, Any] = {}
    for plural in _KINDS:
        crd = yaml.safe_load((ROOT / "crds" / f"{plural}.yaml").read_text(encoding="utf-8"))
        (version,) = crd["spec"]["versions"]
        spec = version["schema"]["openAPIV3Schema"]["properties"]["spec"]
        schemas[crd["spec"]["names"]["kind"]] = _from_crd(spec)
    _add_model("V1PodTemplateSpec", schemas)
    lines = [
        f"{json.dumps(name)}: {json.dumps(schema)}" for name, schema in sorted(schemas.items())
    ]
    return "{\n" + ",\n".join(lines) + "\n}\n"


def _from_crd(node: Mapping[str, Any]) -> dict[str, Any]:
    if "x-kubernetes-int-or-string" in node:
        return {"type": "quantity"}
    schema = {keyword: node[keyword] for keyword in _KEYWORDS.split() if keyword in node}
    if "properties" in node:
        schema["properties"] = {
            name: _from_crd(field) for name, field in node["properties"].items()
        }
    for keyword in ("items", "additionalProperties"):
        if keyword in node:
            schema[keyword] = _from_crd(node[keyword])
    if "x-kubernetes-preserve-unknown-fields" in node and "type" in node:
        schema["additionalProperties"] = {}
    if node.get("x-kubernetes-list-type") == "set":
        schema["uniqueItems"] = True
    return schema


def _add_model(name: str, schemas: dict[str, Any]) -> None:
    if name in schemas:
        return
    model = getattr(models, name)
    properties: dict[str, Any] = {}
    schemas[name] = {"type": "object", "properties": properties}
    for attribute, type_name in model.openapi_types.items():
        field = model.attribute_map[attribute]
        properties[field] = _from_type(type_name, field, schemas)


def _from_type(type_name: str, field: str, schemas: dict[str, Any]) -> dict[str, Any]:
    if match := re.fullmatch(r"List\[(.+)\]", type_name):
        return {"type": "array", "items": _from_type(match[1], field, schemas)}
    if match := re.fullmatch(r"Dict\[str, (.+)\]", type_name):
        return {"type": "object", "additionalProperties": _from_type(match[1], field, schemas)}
    if type_name == "str" and field in _QUANTITIES:
        return {"type": "quantity"}
    if type_name in _SCALARS:
        return {"type": _SCALARS[type_name]}
    if type_name == "object":
        return {}
    _add_model(type_name, schemas)
    return {"$ref": type_name}


if __name__ == "__main__":
    OUTPUT.write_text(generate(), encoding="utf-8")
