"""Generate the CRDs in crds/ from crds/source/, and the files that are derived from them.

In a source file, the line `$include: NAME` stands for the contents of crds/source/blocks/NAME.yaml.

The Helm chart gets the CRDs as templates, because Helm never upgrades files in a chart's own crds/
directory. They are kept on uninstall, because deleting a CRD deletes all of its resources.

The script also writes JSON schemas to deploy/schemas for kubeconform and editors, and copies the
Broker schema to brokerDefaults in the chart's values.schema.json. It lists every place that holds a
pod or a reference for Kustomize.
"""

import argparse
import json
import re
import sys
import textwrap
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

import yaml

ROOT: Final = Path(__file__).resolve().parent.parent
CRDS: Final = ROOT / "crds"
SOURCE: Final = CRDS / "source"
CHART: Final = ROOT / "charts" / "anvilmq"
TEMPLATES: Final = CHART / "templates" / "crds"
SCHEMAS: Final = ROOT / "deploy" / "schemas"
VALUES: Final = CHART / "values.schema.json"
BROKER_DEFAULTS: Final[Mapping[str, tuple[str, ...]]] = {
    "image": (),
    "imagePullPolicy": (),
    "imagePullSecrets": (),
    "storage": ("size", "storageClassName", "accessMode"),
    "resources": (),
    "podTemplate": (),
    "commonLabels": (),
    "tls": (),
    "networkPolicy": (),
    "serviceAccount": (),
    "backup": ("s3", "schedule", "keep", "restoreFrom", "restoreHold"),
}
"""Broker spec fields allowed in brokerDefaults, with their allowed subfields. An empty tuple allows
all subfields.
"""
KUSTOMIZE: Final = ROOT / "deploy" / "kustomize" / "references" / "name-references.yaml"
_POD_REFERENCES: Final[Mapping[str, tuple[str, ...]]] = {
    "ConfigMap": ("volumes/configMap/name", "volumes/projected/sources/configMap/name"),
    "Secret": (
        "imagePullSecrets/name",
        "volumes/secret/secretName",
        "volumes/projected/sources/secret/name",
    ),
    "ServiceAccount": ("serviceAccountName",),
    "PersistentVolumeClaim": ("volumes/persistentVolumeClaim/claimName",),
    "PriorityClass": ("priorityClassName",),
}
_CONTAINER_REFERENCES: Final[Mapping[str, tuple[str, ...]]] = {
    "ConfigMap": ("env/valueFrom/configMapKeyRef/name", "envFrom/configMapRef/name"),
    "Secret": ("env/valueFrom/secretKeyRef/name", "envFrom/secretRef/name"),
}
_FIELD_REFERENCES: Final = {
    "templateRef": {"FlowTemplate": "/name"},
    "template": {"FlowTemplate": "/name"},
    "headersFrom": {"Secret": "/secretName"},
    "urlFrom": {"Secret": "/secretName"},
    "tokenSecretName": {"Secret": ""},
    "imagePullSecrets": {"Secret": "/name"},
    "env": {
        "ConfigMap": "/valueFrom/configMapKeyRef/name",
        "Secret": "/valueFrom/secretKeyRef/name",
    },
}
"""For each field of a CRD, the kinds that it refers to and the path to their names."""
_CONDITIONS: Final = {
    "workerpools.yaml": 'and .Values.crds.install (ne (toString .Values.workerPools) "false")'
}
_INCLUDE: Final = re.compile(r"^( *)\$include: ([\w-]+)\n", re.MULTILINE)
_METADATA: Final = "metadata:\n  annotations:\n"
_KEEP: Final = "metadata:\n  annotations:\n    helm.sh/resource-policy: keep\n"


def generate() -> dict[Path, str]:
    """Return the contents of each generated file, keyed by path."""
    kinds = {path.name: _expand(path) for path in sorted(SOURCE.glob("*.yaml"))}
    files = {}
    for name, text in kinds.items():
        files[CRDS / name] = f"# Generated from crds/source/{name} by tools/crds.py.\n{text}"
        files[TEMPLATES / name] = _template(name, text)
        files |= _schemas(yaml.safe_load(text))
    files[VALUES] = _values(yaml.safe_load(kinds["brokers.yaml"]))
    files[KUSTOMIZE] = _kustomize(
        [yaml.safe_load(text) for name, text in kinds.items() if name != "brokers.yaml"]
    )
    return files


def stale_files() -> list[str]:
    """Return one message for each generated file that is missing, outdated or obsolete."""
    wanted = generate()
    existing = {*CRDS.glob("*.yaml"), *TEMPLATES.glob("*"), *SCHEMAS.rglob("*.json"), VALUES}
    return [
        f"{path.relative_to(ROOT)} is out of date; run: make generate"
        for path in sorted({*wanted, *existing})
        if path not in wanted
        or not path.exists()
        or path.read_text(encoding="utf-8") != wanted[path]
    ]


def to_json_schema(node: Mapping[str, Any]) -> dict[str, Any]:
    """Convert a CRD schema to JSON Schema, removing Kubernetes extensions and rejecting unknown
    fields.
    """
    schema = {
        key: value
        for key, value in node.items()
        if not key.startswith("x-kubernetes-") and key != "nullable"
    }
    if "x-kubernetes-int-or-string" in node:
        schema.pop("type", None)
    elif node.get("nullable") and "type" in node:
        schema["type"] = [node["type"], "null"]
    if "properties" in node:
        schema["properties"] = {
            name: to_json_schema(field) for name, field in node["properties"].items()
        }
        if "x-kubernetes-preserve-unknown-fields" not in node:
            schema["additionalProperties"] = False
    for key in ("items", "additionalProperties"):
        if isinstance(node.get(key), Mapping):
            schema[key] = to_json_schema(node[key])
    return schema


def _expand(path: Path) -> str:
    """Return the text of a source file, with the blocks that it includes."""

    def block(include: re.Match[str]) -> str:
        indentation, name = include.groups()
        return textwrap.indent(_expand(SOURCE / "blocks" / f"{name}.yaml"), indentation)

    return _INCLUDE.sub(block, path.read_text(encoding="utf-8"))


def _schemas(kind: Mapping[str, Any]) -> dict[Path, str]:
    group, name = kind["spec"]["group"], kind["spec"]["names"]["kind"]
    return {
        SCHEMAS / group / f"{name.lower()}_{version['name']}.json": _text(
            _object_schema(group, name, version)
        )
        for version in kind["spec"]["versions"]
    }


def _object_schema(group: str, kind: str, version: Mapping[str, Any]) -> dict[str, Any]:
    """Build the schema for a whole resource, including apiVersion, kind and metadata."""
    schema = to_json_schema(version["schema"]["openAPIV3Schema"])
    own = {
        "apiVersion": {"type": "string", "enum": [f"{group}/{version['name']}"]},
        "kind": {"type": "string", "enum": [kind]},
        "metadata": {"type": "object"},
    }
    schema["properties"] = own | {
        name: field for name, field in schema["properties"].items() if name not in own
    }
    schema["required"] = ["apiVersion", "kind", "metadata", *schema.get("required", ())]
    return {"$schema": "http://json-schema.org/draft-07/schema#", **schema}


def _values(broker: Mapping[str, Any]) -> str:
    (version,) = broker["spec"]["versions"]
    fields = to_json_schema(version["schema"]["openAPIV3Schema"])["properties"]["spec"][
        "properties"
    ]
    values = json.loads(VALUES.read_text(encoding="utf-8"))
    values["properties"]["brokerDefaults"]["properties"] = {
        name: _only(fields[name], parts) for name, parts in BROKER_DEFAULTS.items()
    }
    # One file name cannot suit every namespace, and "latest" would stop each new one.
    backup = values["properties"]["brokerDefaults"]["properties"]["backup"]
    backup["properties"]["restoreFrom"] = {
        "type": "string",
        "description": "Whether an empty volume gets the newest backup, if there is one. Defaults to auto.",
        "enum": ["auto", "never"],
    }
    backup["dependencies"] = {"restoreFrom": ["s3"]}
    values["properties"]["podTemplate"]["properties"]["securityContext"] = fields["podTemplate"][
        "properties"
    ]["securityContext"]
    return _text(values)


def _kustomize(crds: list[Mapping[str, Any]]) -> str:
    references: dict[str, list[dict[str, Any]]] = {}
    config: dict[str, list[dict[str, Any]]] = {
        "templateLabels": [],
        "commonLabels": [],
        "commonAnnotations": [],
    }
    for crd in crds:
        resource = {"group": crd["spec"]["group"], "kind": crd["spec"]["names"]["kind"]}
        for path in _paths(
            crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"], "spec"
        ):
            field = path.rpartition("/")[2]
            targets = list(_FIELD_REFERENCES.get(field, {}).items())
            if field in ("pod", "podTemplate", "podDefaults"):
                targets = list(_pod_references())
                # Kustomize never creates a field that is marked as a list, so a job without a pod
                # does not get one.
                metadata = f"{path}/metadata".replace("/", "[]/")
                for name, specs in config.items():
                    leaf = "labels" if "Labels" in name else "annotations"
                    specs.append(resource | {"path": f"{metadata}/{leaf}", "create": True})
            for kind, suffix in targets:
                references.setdefault(kind, []).append(resource | {"path": path + suffix})
    config["nameReference"] = [
        {"kind": kind, "fieldSpecs": specs} | _group(kind) for kind, specs in references.items()
    ]
    config["images"] = [{"group": "anvilmq.io", "kind": "WorkerPool", "path": "spec/image"}]
    return f"# Generated from crds/ by tools/crds.py.\n{yaml.safe_dump(config, default_flow_style=None, width=200)}"


def _group(kind: str) -> dict[str, str]:
    return {"group": "anvilmq.io"} if kind == "FlowTemplate" else {"version": "v1"}


def _paths(schema: Mapping[str, Any], path: str) -> Iterator[str]:
    for name, field in schema.get("items", schema).get("properties", {}).items():
        yield f"{path}/{name}"
        yield from _paths(field, f"{path}/{name}")


def _pod_references() -> Iterator[tuple[str, str]]:
    parts = {
        "": _POD_REFERENCES,
        "containers/": _CONTAINER_REFERENCES,
        "initContainers/": _CONTAINER_REFERENCES,
    }
    for prefix, references in parts.items():
        for kind, paths in references.items():
            yield from ((kind, f"/spec/{prefix}{path}") for path in paths)


def _only(field: Mapping[str, Any], parts: tuple[str, ...]) -> dict[str, Any]:
    return (
        {**field, "properties": {name: field["properties"][name] for name in parts}}
        if parts
        else dict(field)
    )


def _template(name: str, text: str) -> str:
    before, separator, after = text.partition(_METADATA)
    if not separator or "{{" in text:
        raise SystemExit(
            f"error: crds/{name} must have annotations and must not contain Helm template syntax"
        )
    body = f"{before}{_KEEP}{after}".rstrip()
    condition = _CONDITIONS.get(name, ".Values.crds.install")
    return f"{{{{- /* Generated from crds/{name} by tools/crds.py. */ -}}}}\n{{{{- if {condition} }}}}\n{body}\n{{{{- end }}}}\n"


def _text(value: object) -> str:
    return f"{json.dumps(value, indent=2, ensure_ascii=False)}\n"


def main() -> int:
    """Write or check the generated files, and return the exit status."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument(
        "--check", action="store_true", help="exit with status 1 if any file is out of date"
    )
    if parser.parse_args().check:
        problems = stale_files()
        print(*problems, sep="\n", end="")
        return 1 if problems else 0
    for path, text in generate().items():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8")
    return 0


if __name__ == "__main__":
    sys.exit(main())
