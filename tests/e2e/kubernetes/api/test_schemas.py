"""The JSON schemas in deploy/schemas agree with the API server, except for CEL rules.

The tests validate with Helm, which uses the same JSON Schema library as kubeconform.
"""

import json
from pathlib import Path
from typing import Final

import pytest
import yaml

from tests.e2e.docs import snippets
from tests.e2e.kubernetes.api.valid_resources import ROOT, VALID
from tests.e2e.kubernetes.resources import (
    broker,
    job,
    run,
    scheduler,
    template,
)
from tests.support import editor_schemas
from tools.cluster import commands, settings
from tools.cluster.commands import CommandError
from tools.cluster.kubectl import Object

SCHEMAS: Final = settings.ROOT / "deploy" / "schemas" / "anvilmq.io"
EXAMPLES: Final = [
    pytest.param(manifest, id=f"{path.name}-{manifest['kind']}")
    for path in sorted((settings.ROOT / "examples" / "kubernetes").glob("*.yaml"))
    for manifest in yaml.safe_load_all(path.read_text(encoding="utf-8"))
    if manifest["apiVersion"].startswith("anvilmq.io/")
]
DOCUMENTED: Final = [
    pytest.param(manifest, id=f"{page.stem}-{manifest['kind']}")
    for page in (settings.ROOT / "README.md", *sorted((settings.ROOT / "docs").rglob("*.md")))
    for snippet in snippets.read(str(page))
    if snippet.language == "yaml" and snippet.text.startswith("apiVersion: anvilmq.io/")
    for manifest in yaml.safe_load_all(snippet.text)
    if manifest["apiVersion"].startswith("anvilmq.io/")
]
INVALID: Final[dict[str, tuple[Object, str]]] = {
    "an unknown field": (broker(replica=2), "'replica' not allowed"),
    "an unknown nested field": (job(backoff={"type": "Fixed", "delay": 1}), "'delay' not allowed"),
    "an unknown field of a node": (template({**ROOT, "queue": "q"}), "'queue' not allowed"),
    "an unknown top-level field": ({**scheduler(), "data": {}}, "'data' not allowed"),
    "another version": ({**scheduler(), "apiVersion": "anvilmq.io/v2"}, "anvilmq.io/v1alpha1"),
    "a quoted number": (scheduler(limit="3"), "want integer"),
    "a policy in lower case": (scheduler(concurrencyPolicy="forbid"), "'Forbid'"),
    "a size without unit": (broker(storage={"size": "10"}), "does not match pattern"),
    "a run without a template name": (run(templateRef={}), "'name'"),
}


def schema_errors(directory: Path, manifest: Object) -> str:
    schema = (SCHEMAS / f"{manifest['kind'].lower()}_v1alpha1.json").read_text(encoding="utf-8")
    (directory / "values.schema.json").write_text(schema, encoding="utf-8")
    (directory / "Chart.yaml").write_text(
        "{apiVersion: v2, name: schema, version: 0.1.0}", encoding="utf-8"
    )
    try:
        commands.run(
            "helm", "template", "schema", directory, "--values=-", stdin=json.dumps(manifest)
        )
    except CommandError as error:
        return str(error)
    return ""


@pytest.mark.parametrize("example", EXAMPLES + DOCUMENTED)
def test_examples_match_the_schema(example: Object, tmp_path: Path) -> None:
    assert schema_errors(tmp_path, example) == ""


def test_manifest_for_editors_matches_its_schema(tmp_path: Path) -> None:
    assert schema_errors(tmp_path, editor_schemas.MANIFEST) == ""


@pytest.mark.parametrize("case", VALID)
def test_valid_resource_matches_the_schema(case: str, tmp_path: Path) -> None:
    assert schema_errors(tmp_path, VALID[case]) == ""


@pytest.mark.parametrize("case", INVALID)
def test_invalid_resource_is_rejected_with_the_cause(case: str, tmp_path: Path) -> None:
    manifest, error = INVALID[case]
    assert error in schema_errors(tmp_path, manifest)
