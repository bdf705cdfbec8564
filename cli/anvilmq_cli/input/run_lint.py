"""Checks the recreate policy of the FlowRuns that either `lint` command finds."""

from __future__ import annotations

from anvilmq_cli.input.documents import Entry
from anvilmq_cli.output.lint_report import Verdict
from anvilmq_manifests import recreate_policy
from anvilmq_manifests.resources import FLOW_RUN


def check_runs[T](entries: list[Entry[T]]) -> list[Verdict]:
    """Return a verdict for each FlowRun whose policy is misspelled. Kubernetes accepts any."""
    verdicts = []
    for entry in entries:
        metadata = entry.document.get("metadata") if entry.kind == FLOW_RUN else None
        if isinstance(metadata, dict) and (warnings := recreate_policy.warnings(metadata)):
            verdicts.append(Verdict(entry.where, None, warnings))
    return verdicts
