"""Forms that change a queue's limits or a job's payload, send a signal or a message, or decide or
finish a step.
"""

from __future__ import annotations

import secrets
from collections.abc import Mapping
from typing import Final

import msgspec
from starlette.exceptions import HTTPException
from starlette.responses import Response

from anvilmq import durations
from anvilmq.tooling import flow_steps
from anvilmq_dashboard.actions import retries
from anvilmq_dashboard.web.context import Context
from anvilmq_dashboard.web.step_paths import step_path
from anvilmq_proto.v1 import flow_service_pb2 as flow_api
from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import queue_service_pb2 as queue_api
from anvilmq_proto.v1 import types_pb2 as types

MAX_EDITABLE_BYTES: Final = 256 << 10
_LIMITS: Final = {
    "max_active": "Active jobs",
    "max_jobs": "Unfinished jobs",
    "group_concurrency": "Active jobs per group",
    "rate": "Starts per interval",
}


async def show_form(context: Context) -> Response:
    forms = {
        "queue": _limits_form,
        "job": _payload_form,
        "signal": _signal_form,
        "message": _signal_form,
    }
    return await context.choice(
        "subject", {**forms, "approval": _approval_form, "done": _done_form}
    )(context)


async def _done_form(context: Context) -> Response:
    """Show the form that marks a step as done, with what would run next and the other failed steps
    to choose from.
    """
    job = (await context.admin.get_job(job_api.GetJobRequest(job_id=context.param("id")))).job
    effect, other_failed = await retries.plan_done(context, job)
    path = await step_path(context, job, {})
    return context.render(
        "edit_done.html", job=job, path=path, effect=effect, other_failed=other_failed
    )


async def _approval_form(context: Context) -> Response:
    request = flow_api.ListApprovalsRequest(
        job_id=context.param("id"), include_data=True, page_size=1
    )
    if not (approvals := (await context.admin.list_approvals(request)).approvals):
        raise HTTPException(409, "This step is no longer waiting for a decision.")
    return context.render("edit_approval.html", approval=approvals[0])


async def _limits_form(context: Context) -> Response:
    response = await context.admin.get_queue(queue_api.GetQueueRequest(queue=context.param("id")))
    return context.render("edit_queue.html", queue=response.queue, limits=_LIMITS)


async def _signal_form(context: Context) -> Response:
    # The form carries the message's ID, so submitting it twice sends one message.
    fields = {
        "kind": context.param("subject"),
        "signal": context.param("signal"),
        "message_id": secrets.token_hex(12),
    }
    return context.render("edit_signal.html", job_id=context.param("id"), **fields)


async def _payload_form(context: Context) -> Response:
    job = (await context.admin.get_job(job_api.GetJobRequest(job_id=context.param("id")))).job
    if job.content_type != "application/json" or len(job.data) > MAX_EDITABLE_BYTES:
        raise HTTPException(
            409, "Only JSON payloads of up to 256 KiB can be edited here. Use `anvilmq job edit`."
        )
    return context.render("edit_job.html", job=job, payload=job.data.decode(errors="replace"))


async def save(context: Context) -> Response:
    actions = {
        "queue": _save_limits,
        "job": _save_payload,
        "signal": _send_signal,
        "message": _send_signal,
    }
    apply = context.choice(
        "subject", {**actions, "approval": _decide, "rejection": _decide, "done": _mark_done}
    )
    return context.render("done.html", message=await apply(context, dict(await context.form())))


async def _save_limits(context: Context, form: Mapping[str, str]) -> str:
    numbers = {name: _whole_number(form, name, label) for name, label in _LIMITS.items()}
    try:
        window_ms = durations.parse_ms(form.get("window", ""))
    except ValueError as error:
        raise HTTPException(400, f"Interval: {error}.") from None
    config = queue_api.QueueConfig(
        max_active=numbers["max_active"],
        max_jobs=numbers["max_jobs"],
        group_concurrency=numbers["group_concurrency"],
        rate_limit=types.RateLimit(
            max=numbers["rate"],
            window_ms=window_ms if numbers["rate"] else 0,
        ),
    )
    revision = _whole_number(form, "revision", "The revision")
    await context.admin.update_queue(
        queue_api.UpdateQueueRequest(queue=context.param("id"), config=config, if_revision=revision)
    )
    return f"Saved the limits of {context.param('id')}."


async def _save_payload(context: Context, form: Mapping[str, str]) -> str:
    """Replace a job's payload, and retry the job if it has finished. Return the confirmation."""
    job_id = context.param("id")
    data = _json(form, "payload")
    revision = _whole_number(form, "revision", "The revision")
    request = job_api.UpdateJobRequest(job_id=job_id, data=data, if_revision=revision)
    response = await context.admin.update_job(request)
    if not response.job.finished_at_ms:
        return "Saved the payload."
    return f"Saved the payload. {await retries.retry_job(context, job_id)}"


async def _send_signal(context: Context, form: Mapping[str, str]) -> str:
    name = form.get("signal", "")
    request = job_api.SignalJobRequest(
        job_id=context.param("id"), name=name, value=_json(form, "value")
    )
    if (kind := context.param("subject")) == "message":
        request.message_id = form.get("message_id") or secrets.token_hex(12)
    if (await context.admin.signal_job(request)).late:
        return f"The wait for {name} had already timed out."
    return f"Sent the {kind} {name}."


async def _decide(context: Context, form: Mapping[str, str]) -> str:
    since_ms = _whole_number(
        {"since": context.param("since")}, "since", "The start time", digits=15
    )
    request = flow_api.DecideApprovalRequest(job_id=context.param("id"), if_started_at_ms=since_ms)
    if context.param("subject") == "approval":
        request.approve_json = _json(form, "value").decode()
    else:
        request.reject_reason = form.get("reason", "").strip()
    response = await context.admin.decide_approval(request)
    return f"The step {'had already been' if response.existing else 'was'} {flow_steps.describe_decision(response.decision)}."


async def _mark_done(context: Context, form: Mapping[str, str]) -> str:
    """Mark a step as done, together with the other steps that the user has ticked. Return the
    confirmation.
    """
    if not context.param("id"):
        raise HTTPException(400, "The id of the step is required.")
    result_inputs = {context.param("id"): "result"}
    for name in form:
        # The inputs of each other step are named "also-" and "result-", followed by its ID.
        if name.startswith("also-"):
            job_id = name.removeprefix("also-")
            result_inputs[job_id] = f"result-{job_id}"
    results = {}
    for job_id, name in result_inputs.items():
        if not form.get(name, "").strip():
            continue
        try:
            results[job_id] = _json(form, name, label="result").decode()
        except HTTPException as error:
            job = (await context.admin.get_job(job_api.GetJobRequest(job_id=job_id))).job
            path = await step_path(context, job, {})
            raise HTTPException(400, f"Step {path or job.name}: {error.detail}") from None
    return await retries.mark_done(context, context.param("flow"), list(result_inputs), results)


def _json(form: Mapping[str, str], name: str, *, label: str = "") -> bytes:
    data = form.get(name, "").encode()
    try:
        msgspec.json.decode(data, type=msgspec.Raw)
    except (msgspec.DecodeError, RecursionError) as error:
        raise HTTPException(400, f"The {label or name} is not valid JSON: {error}.") from None
    return data


def _whole_number(form: Mapping[str, str], name: str, label: str, digits: int = 9) -> int:
    text = form.get(name, "").strip()
    if not (text.isascii() and text.isdecimal() and len(text) <= digits):
        raise HTTPException(
            400, f"{label} must be a whole number of up to {digits} digits, got {text!r}."
        )
    return int(text)
