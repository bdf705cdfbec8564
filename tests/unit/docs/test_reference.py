"""The reference pages match the code."""

import ast
import inspect
import re
from pathlib import Path
from typing import Final

import anvilmq
from anvilmq_broker.domain import errors
from anvilmq_broker.domain.state import AttemptOutcome
from anvilmq_operator.telemetry import Telemetry
from tools import (
    broker_reference,
    local_reference,
    manifest_schemas,
    resource_reference,
    sdk_reference,
)

ROOT: Final = Path(__file__).resolve().parents[3]
CODE_NAMES: Final = {
    errors.INVALID_ARGUMENT: "INVALID_ARGUMENT",
    errors.NOT_FOUND: "NOT_FOUND",
    errors.ALREADY_EXISTS: "ALREADY_EXISTS",
    errors.PERMISSION_DENIED: "PERMISSION_DENIED",
    errors.RESOURCE_EXHAUSTED: "RESOURCE_EXHAUSTED",
    errors.FAILED_PRECONDITION: "FAILED_PRECONDITION",
    errors.ABORTED: "ABORTED",
    errors.UNIMPLEMENTED: "UNIMPLEMENTED",
    errors.INTERNAL: "INTERNAL",
    errors.UNAVAILABLE: "UNAVAILABLE",
    errors.UNAUTHENTICATED: "UNAUTHENTICATED",
}


def rows(name: str) -> list[list[str]]:
    """Return the cells of each table row that starts with a code span."""
    text = (ROOT / "docs/reference" / name).read_text(encoding="utf-8")
    lines = re.findall(r"^\| (`.*) \|$", text, re.MULTILINE)
    return [[cell.strip() for cell in line.split(" | ")] for line in lines]


def test_every_reason_is_listed_once_with_its_code() -> None:
    listed = [(reason.strip("`"), code) for reason, code, *_ in rows("errors.md")]
    assert sorted(listed) == sorted(
        (reason, CODE_NAMES[code]) for reason, code in errors.CODES.items()
    )


def test_every_documented_reason_is_raised_by_the_broker() -> None:
    page = (ROOT / "docs/reference/errors.md").read_text(encoding="utf-8")
    sources = [
        path
        for path in (ROOT / "broker").rglob("*.py")
        if path.parts[-2:] != ("domain", "errors.py")
    ]
    code = "\n".join(path.read_text(encoding="utf-8") for path in sources)
    listed = re.findall(r"^\| `(\w+)`", page, re.MULTILINE)
    # Only older brokers return FEATURE_NOT_BUILT.
    assert [reason for reason in listed if f'"{reason}"' not in code] == ["FEATURE_NOT_BUILT"]


def test_settings_and_metrics_pages_are_current() -> None:
    for path, text in broker_reference.pages().items():
        assert path.read_text(encoding="utf-8") == text, "remedy: make generate"


def test_resources_page_is_current() -> None:
    text = resource_reference.PAGE.read_text(encoding="utf-8")
    assert text == resource_reference.page(), "remedy: make generate"


def test_table_of_local_pod_fields_is_current():
    text = local_reference.PAGE.read_text(encoding="utf-8")
    assert text == local_reference.page(), "remedy: make generate"


def test_schemas_of_the_sdk_are_current():
    text = manifest_schemas.OUTPUT.read_text(encoding="utf-8")
    assert text == manifest_schemas.generate(), "remedy: make generate"


def test_sdk_pages_are_current():
    paths = [sdk_reference.PAGE, *sdk_reference.DIRECTORY.iterdir()]
    written = {path: path.read_text(encoding="utf-8") for path in paths}
    assert written == sdk_reference.pages(), "remedy: make generate, and delete any old page"


def test_sdk_pages_describe_every_method_of_the_main_classes():
    page = "".join(sdk_reference.pages().values())
    for kind in (anvilmq.Anvil, anvilmq.Handle, anvilmq.Job, anvilmq.Queue, anvilmq.Worker):
        methods = [
            name for name, _ in inspect.getmembers(kind, inspect.isfunction) if name[0] != "_"
        ]
        assert [
            name
            for name in methods
            if f"`{kind.__name__}.{name}`" not in page and f"`{name}`." not in page
        ] == []
    assert "- `job_id`: The job ID." in page


def public_definitions(module, node, *, inherited=False):
    """Yield a definition and its documented members, at any depth."""
    yield node
    if not isinstance(node, sdk_reference.Function):
        for _, member in sdk_reference.public_members(module, node, inherited=inherited):
            yield from public_definitions(module, member)


def public_sdk_definitions():
    """Yield everything on the SDK's page, and in its public modules and integrations."""
    outline = sdk_reference.OUTLINE.read_text(encoding="utf-8")
    for name, inherited in re.findall(r"(?m)^::: (\S+)( with inherited members)?$", outline):
        yield from public_definitions(*sdk_reference.find(name), inherited=bool(inherited))
    sdk = ROOT / "sdk"
    for path in [*sdk.glob("anvilmq/*.py"), *sdk.glob("anvilmq/contrib/**/*.py")]:
        module = ".".join(path.relative_to(sdk).with_suffix("").parts).removesuffix(".__init__")
        if "._" not in module:
            yield from public_definitions(module, sdk_reference.parse(module))


def test_public_sdk_docstrings_start_with_a_summary_of_one_line():
    summaries = {
        (ast.get_docstring(node) or "").partition("\n\n")[0] for node in public_sdk_definitions()
    }
    assert "Build the request for an approval." in summaries
    assert sorted(summary for summary in summaries if "\n" in summary) == []


def test_each_resource_begins_with_a_manifest_and_its_fields():
    sections = resource_reference.page().split("\n## ")[1:]
    assert len(sections) == 6
    for section in sections:
        kind = section.partition("\n")[0]
        assert (
            section.index(f"\nkind: {kind}\n") < section.index("`spec.") < section.index("`status.")
        )


def test_validation_errors_are_listed_under_the_field_that_they_report():
    page = resource_reference.page()
    assert "- `spec.storage.postgres.schema`: schema cannot be changed" in page
    assert "- `spec.replicas`: a Broker on a volume has one replica" in page


def test_documented_metrics_exist() -> None:
    known = {
        metric.name
        for metric in (*broker_reference.broker_metrics(), *broker_reference.worker_metrics())
    }
    pages = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]
    named = {
        name
        for page in pages
        for name in re.findall(
            r"`(anvilmq_(?!broker|common|dashboard|proto|operator|schema`)\w+)",
            page.read_text(encoding="utf-8"),
        )
    }
    assert named <= known


def test_metrics_page_lists_every_outcome_of_an_attempt():
    (description,) = [
        row[3] for row in rows("metrics.md") if row[0] == "`anvilmq_job_name_attempts_total`"
    ]
    missing = [
        outcome for outcome in AttemptOutcome if f"`{outcome.name.lower()}`" not in description
    ]
    assert missing == []


def test_metrics_page_lists_the_operators_registered_metrics():
    registered = {
        (name, metric._type, metric._labelnames)
        for metric in Telemetry().registry._collector_to_names
        for name in [metric._name + ("_total" if metric._type == "counter" else "")]
    }
    documented = {
        (row[0].strip("`"), row[1], tuple(re.findall(r"\w+", row[2])))
        for row in rows("metrics.md")
        if row[0].startswith("`anvilmq_operator_")
    }
    assert documented == registered
