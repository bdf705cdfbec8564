"""Renders the Kubernetes Job for a job that a runner has received."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from anvilmq.context import Job
from anvilmq.manifests import pod_references
from anvilmq.manifests.resources import Malformed
from anvilmq.outcomes import HandlerFailed
from anvilmq.pods import attempt, lineage
from anvilmq.pods.attempt import AttemptId
from anvilmq.pods.handlers import Handler, Pool
from anvilmq.pods.lineage import Lineage
from anvilmq.pods.notes import Notes
from anvilmq.runner import details


def render(
    pool: Pool,
    handler: Handler,
    job: Job,
    payload: bytes,
    *,
    attempt_id: AttemptId,
    nodes: Lineage,
    notes: Notes,
    timeout_s: int | None,
    store_labels: Mapping[str, str],
    replacement: int = 0,
) -> dict[str, Any]:
    """Render the Job, without its workspace. Raises HandlerFailed."""
    _check_references(handler, job, payload, notes)
    # A template's handler is named TEMPLATE/STEP. Prefer that to the node's key, which is only an index in a loop.
    step = job.name.partition("/")[2] if handler.owner else job.node_key
    labels = {
        **attempt.relations(job.id, job.queue, job.group_id, job.scheduler),
        **store_labels,
        **attempt.slot_labels(job.headers),
        **lineage.graph_labels(nodes),
        **attempt.readable_labels(job.name, job.queue, job.scheduler, job.flow_id or "", step or ""),
    }
    try:
        return attempt.job(
            pool,
            handler,
            attempt_id,
            labels=labels,
            variables=details.variables(job),
            payload=payload,
            timeout_s=timeout_s,
            replacement=replacement,
        )
    except attempt.PayloadUnusable as error:
        raise HandlerFailed(str(error), permanent=True) from None
    except Malformed as error:
        raise HandlerFailed(f"the handler's pod template is invalid: {error}") from None


def _check_references(handler: Handler, job: Job, payload: bytes, notes: Notes) -> None:
    """Warn of each reference in the pod that this run has no value for, and that therefore stays as text.

    Raises:
        HandlerFailed: These references have changed since the run started, so the step was edited.
    """
    as_text = attempt.unreplaced(handler, payload)
    # The header has a digest of the references that stayed as text when the run started. Older releases did not set it.
    original_digest = job.headers.get(pod_references.TEXT_HEADER)
    if as_text and original_digest is not None and original_digest != pod_references.digest(as_text):
        problem = f"the step was edited, and this run has no value for {', '.join(as_text)}"
        raise HandlerFailed(f"{problem}; start a new run", permanent=True)
    for reference in as_text:
        notes.warn(
            f"{reference} stays as text, because this run has no value for it; "
            "check the FlowTemplate's status.warnings, and start a new run"
        )
