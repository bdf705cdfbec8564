"""Checks the WorkerPools that either `lint` command finds among its documents."""

from typing import Any

from anvilmq_cli.input.documents import ParsedDocument
from anvilmq_cli.output.lint_report import LintResult
from anvilmq_manifests import admission, pitfalls
from anvilmq_manifests.resources import WORKER_POOL
from anvilmq_manifests.specs import ManifestError


def check_pools[T](
    entries: list[ParsedDocument[T]],
) -> tuple[list[ParsedDocument[T]], list[LintResult]]:
    """Return the entries that are not pools, and a result for each pool."""
    others = [entry for entry in entries if entry.kind != WORKER_POOL]
    return others, [_result(entry) for entry in entries if entry.kind == WORKER_POOL]


def _result[T](entry: ParsedDocument[T]) -> LintResult:
    try:
        return LintResult(entry.where, None, _warnings(entry.document), entry.has_file_warning)
    except ManifestError as error:
        return LintResult(entry.where, f"spec.{error}")


def _warnings(document: dict[str, Any]) -> list[str]:
    """Return a pool's warnings. Raises ManifestError if a reference would stay as text."""
    metadata = document.get("metadata")
    if not isinstance(metadata, dict) or not isinstance(metadata.get("name"), str):
        return [f"metadata.name: is required and must be a string {admission.REJECTED}"]
    try:
        spec = admission.check_spec(document, metadata["name"])
    except ManifestError:
        return admission.with_warnings([], document)
    pitfalls.check(WORKER_POOL, spec)
    return admission.with_warnings(pitfalls.warnings(WORKER_POOL, spec, {}), document)
