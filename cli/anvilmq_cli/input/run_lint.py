"""Checks the recreate policy of the FlowRuns that either `lint` command finds."""

from anvilmq_cli.input.documents import ParsedDocument
from anvilmq_cli.output.lint_report import LintResult
from anvilmq_manifests import recreate_policy
from anvilmq_manifests.resources import FLOW_RUN


def check_runs[T](entries: list[ParsedDocument[T]]) -> list[LintResult]:
    """Return a result for each FlowRun whose policy is misspelled. Kubernetes accepts any."""
    results = []
    for entry in entries:
        metadata = entry.document.get("metadata") if entry.kind == FLOW_RUN else None
        if isinstance(metadata, dict) and (warnings := recreate_policy.warnings(metadata)):
            results.append(LintResult(entry.where, None, warnings))
    return results
