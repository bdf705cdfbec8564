"""Renders the Kubernetes Job for a job that a runner has received."""

from collections.abc import Mapping
from typing import Any

from anvilmq.context import Job
from anvilmq.outcomes import HandlerFailed
from anvilmq_handlers import details
from anvilmq_manifests import pod_references
from anvilmq_manifests.resources import Malformed
from anvilmq_pods import attempt, lineage, memory
from anvilmq_pods.attempt import AttemptId
from anvilmq_pods.handlers import Handler, Pool
from anvilmq_pods.lineage import Lineage
from anvilmq_pods.notes import Notes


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
    """Render the Kubernetes Job for an attempt, without its workspace volume. Raises HandlerFailed.

    Args:
        nodes: The path from the flow's root down to the job, if it is part of a flow.
        notes: Receives warnings for the job's log.
        store_labels: Labels that identify the broker's database, so that a Job from before a
            restore can be recognized.
        replacement: The number of earlier Jobs of this attempt whose pods were disrupted, for
            example by an eviction.
    """
    _check_references(handler, job, payload, notes)
    # If a template defines the handler, the job is named TEMPLATE/STEP, so take the step from the
    # job's name. `node_key` would not do there, because for a loop's item it is only the index.
    step = job.name.partition("/")[2] if handler.owner else job.node_key
    labels = {
        **attempt.relations(job.id, job.queue, job.group_id, job.scheduler),
        **store_labels,
        **attempt.slot_labels(job.headers),
        **lineage.graph_labels(nodes),
        **attempt.readable_labels(
            job.name, job.queue, job.scheduler, job.flow_id or "", step or ""
        ),
    }
    try:
        rendered = attempt.job(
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
    if handler.memory_growth and notes.progress.memory_kills:
        template = rendered["spec"]["template"]
        try:
            memory.grow(template, handler.memory_growth, notes.progress.memory_kills)
        except ValueError as error:
            raise HandlerFailed(f"the handler's pod template is invalid: {error}") from None
        if growth := memory.describe_growth(template):
            notes.warn(f"{growth}; to avoid the failed attempts, set that in the manifest")
    return rendered


def _check_references(handler: Handler, job: Job, payload: bytes, notes: Notes) -> None:
    """Warn of each reference in the pod that stays as text because this run has no value for it.

    Raises:
        HandlerFailed: The step was edited during the run, so its unresolved references are not the
            ones that the run started with. Only a new run can resolve the new ones.
    """
    unresolved = attempt.unreplaced(handler, payload)
    # The header has a digest of the references that stayed as text when the run started. Older
    # releases did not set it.
    original_digest = job.headers.get(pod_references.TEXT_HEADER)
    if (
        unresolved
        and original_digest is not None
        and original_digest != pod_references.digest(unresolved)
    ):
        problem = f"the step was edited, and this run has no value for {', '.join(unresolved)}"
        raise HandlerFailed(f"{problem}; start a new run", permanent=True)
    for reference in unresolved:
        notes.warn(
            f"{reference} stays as text, because this run has no value for it; "
            "check the FlowTemplate's status.warnings, and start a new run"
        )
