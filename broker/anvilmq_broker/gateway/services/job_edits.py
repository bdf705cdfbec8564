"""Handlers for UpdateJob, PromoteJob and RedriveJob."""

from typing import Final

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.messages.admin import (
    EditedJob,
    PromoteJob,
    RedriveJob,
    RedrivenJob,
    UpdateJob,
)
from anvilmq_broker.domain.messages.common import Done
from anvilmq_broker.gateway import limits, validate
from anvilmq_broker.gateway.auth import access
from anvilmq_broker.gateway.context import Call, Context
from anvilmq_broker.gateway.convert.common import JSON, proto_enum
from anvilmq_broker.gateway.convert.confirmations import parse_confirmation
from anvilmq_broker.gateway.convert.jobs import job_message
from anvilmq_broker.gateway.errors import invalid, payload_too_large
from anvilmq_broker.gateway.services.jobs import find_ref, note_flow
from anvilmq_proto.v1 import job_service_pb2 as pb
from anvilmq_proto.v1 import types_pb2

_POSITION_FIELDS: Final = ("priority", "delay_ms", "run_at_ms")
_EDITABLE_FIELDS: Final = ("data", "content_type", *_POSITION_FIELDS)


async def update_job(
    context: Context, call: Call, request: pb.UpdateJobRequest
) -> pb.UpdateJobResponse:
    """Change the fields that are set."""
    _validate_values(request, context.limits)
    _validate_combination(request)
    fields = {name: getattr(request, name) for name in _EDITABLE_FIELDS if request.HasField(name)}
    if request.content_type == JSON:
        fields["content_type"] = ""
    ref = await find_ref(context, call, request.job_id)
    command = UpdateJob(
        ref, lifo=request.lifo, if_revision=request.if_revision, token=request.lease_token, **fields
    )
    result = await context.submit(command, EditedJob, call.source)
    job = job_message(result.job, context.clock.wall_ms(), full=True)
    if not (request.lease_token or call.caller.allows(access.FIND, job.queue)):
        for name in ("data", "headers", "progress_json", "attempts"):
            job.ClearField(name)
    return pb.UpdateJobResponse(job=job)


async def promote_job(
    context: Context, call: Call, request: pb.PromoteJobRequest
) -> pb.PromoteJobResponse:
    """Make a delayed job due now."""
    ref = await find_ref(context, call, request.job_id)
    await context.submit(PromoteJob(ref, request.continue_held), Done)
    return pb.PromoteJobResponse(state=types_pb2.JOB_STATE_WAITING)


async def redrive_job(
    context: Context, call: Call, request: pb.RedriveJobRequest
) -> pb.RedriveJobResponse:
    """Run a failed job again, given the ID of its dead letter in a dead-letter queue."""
    letter = await find_ref(context, call, request.job_id)
    command = RedriveJob(
        letter, call.allowed, request.dry_run, request.force, confirmed=parse_confirmation(request)
    )
    job = await context.submit(command, RedrivenJob)
    await note_flow(context, call, job.ref)
    job_id = ids.encode(job.ref.created_ms, job.ref.number)
    return pb.RedriveJobResponse(
        # The ID of a job that a dry run has added will belong to another job.
        job_id="" if request.dry_run else job_id,
        queue=job.queue,
        state=proto_enum(job.state or 0),
        already_retried=job.already_retried,
        later_steps=job.later_steps,
        warnings=job.warnings,
    )


def _validate_values(request: pb.UpdateJobRequest, bounds: limits.Limits) -> None:
    if (size := len(request.data)) > bounds.max_payload_bytes:
        raise payload_too_large("data", size, bounds.max_payload_bytes)
    validate.plain_text(request.content_type, "content_type", limits.MAX_CONTENT_TYPE_BYTES)
    validate.number(request.priority, "priority", 0, limits.MAX_PRIORITY)
    validate.duration(request.delay_ms, "delay_ms")
    validate.instant(request.run_at_ms, "run_at_ms")
    validate.number(request.if_revision, "if_revision", 0, limits.MAX_INTEGER)
    validate.text(request.lease_token, "lease_token", limits.MAX_LEASE_TOKEN_BYTES)


def _validate_combination(request: pb.UpdateJobRequest) -> None:
    if request.HasField("delay_ms") and request.HasField("run_at_ms"):
        raise invalid("run_at_ms", "cannot be combined with delay_ms; set only one of them")
    if request.lifo and not request.HasField("priority"):
        raise invalid(
            "lifo", "requires a priority; set it to the job's current priority to keep that"
        )
    if not any(map(request.HasField, _EDITABLE_FIELDS)):
        raise invalid(
            "data", "is required unless content_type, priority, delay_ms or run_at_ms is set"
        )
    for name in _POSITION_FIELDS:
        if request.lease_token and request.HasField(name):
            raise invalid(
                name, "cannot be changed while the job is active; set only data and content_type"
            )
