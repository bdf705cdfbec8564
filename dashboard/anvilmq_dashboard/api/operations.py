"""The operations of the HTTP API. Each is one gRPC call, and `openapi.yaml` describes them."""

import base64
import re
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Final, NamedTuple

import msgspec
from starlette.responses import Response

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq.rpc import proto_values
from anvilmq_dashboard.api import waiting
from anvilmq_dashboard.api.inputs import HEADER, KEY_OPTIONS, PARAMETER, Input
from anvilmq_dashboard.web.problems import invalid
from anvilmq_dashboard.web.security import API_PREFIX
from anvilmq_proto.v1 import (
    flow_service_pb2,
    flow_template_service_pb2,
    job_service_pb2,
    scheduler_service_pb2,
    types_pb2,
)

MAX_WAIT_MS: Final = 60_000
_MAX_DELAY_MS: Final = 2**53


class Operation(NamedTuple):
    """A route, its query parameters and its handler."""

    method: str
    path: str
    options: tuple[str, ...]
    run: Callable[[Admin, Input], Awaitable[Response]]


async def _add_job(admin: Admin, request: Input) -> Response:
    if not re.fullmatch(r"[0-9]{1,9}", priority := request.query.get("priority", "0")):
        raise invalid("priority", "must be a whole number from 0 to 2097151")
    data, content_type = request.payload()
    # The broker rejects this with its own limit.
    job = types_pb2.JobSpec(
        queue=request.path["queue"],
        name=_name(request),
        data=data,
        content_type=content_type,
        priority=int(priority),
        delay_ms=min(request.duration_ms("delay"), _MAX_DELAY_MS),
        group_id=request.query.get("group", ""),
        idempotency_key=request.key(),
    )
    added = await admin.add_job(job_service_pb2.AddJobRequest(job=job))
    return _accepted(added.job_id, existing=added.existing)


async def _run_template(admin: Admin, request: Input) -> Response:
    """Start a run of a template. If a parameter was sent as text but needs another type, say how to
    send JSON.
    """
    message = flow_template_service_pb2.RunFlowTemplateRequest(
        template=request.path["name"], parameters_json=request.parameters(), run_key=request.key()
    )
    try:
        run = await admin.run_flow_template(message)
    except errors.InvalidArgument as error:
        _raise_if_sent_as_text(error, request)
        raise
    return _accepted(run.flow_id, existing=run.existing)


def _raise_if_sent_as_text(error: errors.InvalidArgument, request: Input) -> None:
    """Raise an error that says how to send JSON, if the broker refused a parameter for being text.

    A parameter is text if it comes from `?param.NAME=TEXT`, or from a body that is not JSON and
    that `?body=NAME` assigns to it.
    """
    name = error.metadata.get("parameter", "")
    expected_type = error.metadata.get("expected")
    if not expected_type:
        return  # The error is not about a parameter's type.
    field = PARAMETER + name
    if field in request.query:
        raise invalid(
            field, f"must be {expected_type}; to send JSON instead of text, write {field}:=VALUE"
        ) from error
    if name == request.query.get("body"):
        _, non_json_type = request.payload()
        if non_json_type:
            problem = (
                f"parameter {name} must be {expected_type}, but a body of this type is text; "
                "send application/json"
            )
            raise invalid("Content-Type", problem) from error


async def _trigger_scheduler(admin: Admin, request: Input) -> Response:
    message = scheduler_service_pb2.TriggerSchedulerRequest(
        name=request.path["name"], run_key=request.key()
    )
    run = await admin.trigger_scheduler(message)
    return _accepted(run.job_id or run.flow_id, existing=run.existing)


async def _send_signal(admin: Admin, request: Input) -> Response:
    value, content_type = request.payload()
    message = job_service_pb2.SignalJobRequest(
        job_id=request.path["id"], name=_name(request), value=value, content_type=content_type
    )
    sent = await admin.signal_job(message)
    return _accepted(sent.job_id, existing=sent.existing, late=sent.late)


async def _reject_step(admin: Admin, request: Input) -> Response:
    """Reject a step that awaits approval. The response says whether this repeats a decision."""
    job_id = request.path["id"]
    reason = request.query.get("reason", "")
    message = flow_service_pb2.DecideApprovalRequest(
        job_id=job_id, step=_name(request), reject_reason=reason
    )
    decided = await admin.decide_approval(message)
    return _accepted(job_id, existing=decided.existing)


async def _get_job(admin: Admin, request: Input) -> Response:
    """Wait up to `?wait` for a job to finish. Respond with its state, and its outcome or what it is
    waiting for.
    """
    if (wait_ms := request.duration_ms("wait")) > MAX_WAIT_MS:
        raise invalid("wait", "must be at most 60s; repeat the request to wait longer")
    message = job_service_pb2.WaitJobRequest(
        job_id=request.path["id"], wait_ms=wait_ms, view=types_pb2.JOB_VIEW_FULL
    )
    # Override the default RPC timeout, which could expire before the wait does.
    response = await admin.wait_job(message, timeout_s=wait_ms / 1_000 + 5)
    job = response.job
    state = proto_values.enum_name(types_pb2.JobState, job.state)
    body = {
        "id": job.job_id,
        "queue": job.queue,
        "name": job.name,
        "state": state,
        "finished": response.finished,
    }
    if response.finished:
        body |= _outcome(job)
    elif (cause := await waiting.explain(admin, job.job_id)) is not None:
        body["waiting"] = cause
    return Response(msgspec.json.encode(body) + b"\n", media_type="application/json")


def _name(request: Input) -> str:
    """Return the name of a job or signal. A name can contain slashes, so a stray one would
    otherwise be accepted.
    """
    if (name := request.path["name"]).endswith("/"):
        raise invalid("name", "the path must not end with a slash; remove it")
    return name


def _outcome(job: types_pb2.Job) -> dict[str, Any]:
    if job.state != types_pb2.JOB_STATE_COMPLETED:
        reason = proto_values.enum_name(types_pb2.FinishReason, job.finish_reason)
        return {"error": {"reason": reason, "message": job.finish_message}}
    if cause := proto_values.unavailable_result(job):
        return {"error": {"reason": "result_unavailable", "message": cause}}
    if job.result_content_type in ("", "application/json"):
        # The broker does not check the results that workers send.
        with suppress(msgspec.DecodeError, ValueError, RecursionError):
            return {"result": msgspec.json.decode(job.result.decode() or "null", type=msgspec.Raw)}
    return {
        "resultBase64": base64.b64encode(job.result).decode(),
        "resultContentType": job.result_content_type,
    }


def _accepted(job_id: str, **flags: bool) -> Response:
    body = msgspec.json.encode({"id": job_id, **flags}) + b"\n"
    return Response(body, 202, {"location": f"{API_PREFIX}/jobs/{job_id}"}, "application/json")


OPERATIONS: Final = (
    Operation(
        "POST",
        "/queues/{queue}/jobs/{name:path}",
        ("delay", "group", "priority", *KEY_OPTIONS),
        _add_job,
    ),
    Operation(
        "POST", "/templates/{name}/runs", ("body", PARAMETER, HEADER, *KEY_OPTIONS), _run_template
    ),
    Operation("POST", "/schedulers/{name}/runs", KEY_OPTIONS, _trigger_scheduler),
    Operation("POST", "/jobs/{id}/signals/{name:path}", KEY_OPTIONS, _send_signal),
    Operation("POST", "/jobs/{id}/rejections/{name:path}", ("reason",), _reject_step),
    Operation("GET", "/jobs/{id}", ("wait",), _get_job),
)
