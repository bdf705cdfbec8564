"""Decides which actions a page offers for a job or a step."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from anvilmq.tooling.flow_steps import FlowStep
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
    job_ids = set()
    for step in steps:
        lacks_input = any((step.parents, name) in cancelled for name in step.after)
        was_never_reached = lacks_input and not step.job.started_at_ms
        if step.job.finished_at_ms and step.phase != "skipped" and not was_never_reached:
            job_ids.add(step.job.job_id)
    return job_ids


def _ends_cancelled(step: FlowStep) -> bool:
    is_stopping = step.job.cancel_requested and not step.job.finished_at_ms
    return is_stopping or step.phase == "cancelled"
