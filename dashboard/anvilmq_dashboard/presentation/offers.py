"""Decides which actions a page offers for a job or a step."""

from collections.abc import Sequence
from typing import Final

from anvilmq.rpc import proto_values
from anvilmq_operations.descriptions.flow_steps import FlowStep
from anvilmq_proto.v1 import types_pb2 as types

_MAX_EDITABLE_BYTES: Final = 256 << 10


def has_editable_payload(job: types.Job) -> bool:
    return job.content_type == "application/json" and len(job.data) <= _MAX_EDITABLE_BYTES


def can_copy(job: types.Job) -> bool:
    """Return whether a job can run again without its flow, its tick or its failed job."""
    is_standalone = not (job.flow_id or job.scheduler or "anvilmq-failed-id" in job.headers)
    return is_standalone and has_editable_payload(job)


def retryable_steps(steps: Sequence[FlowStep]) -> set[str]:
    """Return the job IDs of the steps that would run if the user retried from them."""
    cancelled = {(step.parents, step.name) for step in steps if _ends_cancelled(step)}
    in_use = _paths_before_active_jobs(steps)
    job_ids = set()
    for step in steps:
        path = (*step.parents, step.name)
        if any(path[:length] in in_use for length in range(1, len(path) + 1)):
            continue
        lacks_input = any((step.parents, name) in cancelled for name in step.after)
        was_never_reached = lacks_input and not step.job.started_at_ms
        if step.job.finished_at_ms and step.phase != "skipped" and not was_never_reached:
            job_ids.add(step.job.job_id)
    return job_ids


def can_retry_graph(root: types.Job, steps: Sequence[FlowStep], is_stopping: bool) -> bool:
    """Return whether a graph has unsuccessful steps, and nothing prevents their retry."""
    if any(_is_active(step.job) and step.job.cancel_requested for step in steps):
        return False
    if root.state in (types.JOB_STATE_FAILED, types.JOB_STATE_CANCELLED):
        return True
    required = [step for step in steps if not step.parents and not step.node.step.optional]
    return not is_stopping and any(step.phase in ("failed", "cancelled") for step in required)


def _paths_before_active_jobs(steps: Sequence[FlowStep]) -> set[tuple[str, ...]]:
    """Return the steps whose retry would reset a running job. `steps` is in running order."""
    paths: set[tuple[str, ...]] = set()
    for step in reversed(steps):
        has_active_job = any(_is_active(node.job) for node in proto_values.walk(step.node))
        if has_active_job or (*step.parents, step.name) in paths:
            paths.update((*step.parents, name) for name in step.after)
    return paths


def _is_active(job: types.Job) -> bool:
    return job.state == types.JOB_STATE_ACTIVE


def _ends_cancelled(step: FlowStep) -> bool:
    is_stopping = step.job.cancel_requested and not step.job.finished_at_ms
    return is_stopping or step.phase == "cancelled"
