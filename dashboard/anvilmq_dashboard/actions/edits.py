"""Forms that change a queue's limits or a job's payload, send a signal or a message, or decide or
finish a step.
"""

import secrets
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from starlette.exceptions import HTTPException
from starlette.responses import Response

from anvilmq import errors
from anvilmq.management import run_times
from anvilmq_dashboard.actions import inputs, jobs, questions, retries
from anvilmq_dashboard.actions.questions import Proposal, Question
from anvilmq_dashboard.presentation import offers
from anvilmq_dashboard.web.context import Context
from anvilmq_dashboard.web.step_paths import step_path
from anvilmq_operations.descriptions import flow_steps, run_parameters
from anvilmq_proto.v1 import flow_service_pb2 as flow_api
from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import queue_service_pb2 as queue_api
from anvilmq_proto.v1 import types_pb2 as types

_LIMITS: Final = {
    "max_active": "Active jobs",
    "max_jobs": "Unfinished jobs",
    "group_concurrency": "Active jobs per group",
    "rate_limit.max": "Starts per interval",
}
_CHANGED: Final = (
    "This has changed since the form was opened, so nothing was saved. "
    "Submit the form again to save it anyway."
)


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
    plan = await retries.preview_done(context, job)
    effect, other_failed = retries.describe_done(plan)
    return questions.ask(
        context,
        "edit_done.html",
        Question(plan.facts),
        job=job,
        path=await step_path(context, job, {}),
        effect=effect,
        other_failed=other_failed,
    )


async def _approval_form(context: Context) -> Response:
    request = flow_api.ListApprovalsRequest(
        job_id=context.param("id"), include_data=True, page_size=1
    )
    if not (approvals := (await context.admin.list_approvals(request)).approvals):
        raise HTTPException(409, "This step is no longer waiting for a decision.")
    flows = await run_parameters.fetch(context.admin, [approvals[0].flow_id])
    return context.render(
        "edit_approval.html",
        approval=approvals[0],
        parameters={**flows[0].defaults, **flows[0].parameters} if flows else {},
        time=run_times.by_flow(flows).get(approvals[0].flow_id, ""),
    )


async def _limits_form(context: Context, warning: str = "") -> Response:
    response = await context.admin.get_queue(queue_api.GetQueueRequest(queue=context.param("id")))
    return context.render(
        "edit_queue.html",
        queue=response.queue,
        limits=_LIMITS,
        warning=warning,
        status=409 if warning else 200,
    )


async def _signal_form(context: Context) -> Response:
    # The form carries the message's ID, so submitting it twice sends one message.
    fields = {
        "kind": context.param("subject"),
        "signal": context.param("signal"),
        "message_id": secrets.token_hex(12),
    }
    return context.render("edit_signal.html", job_id=context.param("id"), **fields)


async def _payload_form(context: Context, warning: str = "", edited: str = "") -> Response:
    job = (await context.admin.get_job(job_api.GetJobRequest(job_id=context.param("id")))).job
    if not offers.has_editable_payload(job):
        raise HTTPException(
            409, "Only JSON payloads of up to 256 KiB can be edited here. Use `anvilmq job edit`."
        )
    payload = edited or job.data.decode(errors="replace")
    retry = await _propose_retry(context, job)
    return context.render(
        "edit_job.html",
        job=job,
        payload=payload,
        warning=warning,
        retry_warnings=retry.text if retry else "",
        question_id=questions.remember(context, Question(retry.facts if retry else frozenset())),
        status=409 if warning else 200,
    )


async def _propose_retry(context: Context, job: types.Job) -> Proposal[str] | None:
    """Return the retry that follows an edit of a job's payload, if the job has finished."""
    return await jobs.propose_with_message("retry", context, job) if job.finished_at_ms else None


async def save(context: Context) -> Response:
    """Apply a form, or show it again if its subject has changed."""
    response = await context.choice("subject", SAVES)(context, dict(await context.form()))
    if isinstance(response, str):
        return context.render("done.html", message=response)
    return response


async def _save_limits(context: Context, form: Mapping[str, str]) -> str | Response:
    # The broker's own check is not enough, because it ignores revision 0.
    stored = await context.admin.get_queue(queue_api.GetQueueRequest(queue=context.param("id")))
    if str(stored.queue.revision) != form.get("revision"):
        return await _limits_form(context, _CHANGED)
    numbers = {
        name: inputs.whole_number(form.get(name, ""), label) for name, label in _LIMITS.items()
    }
    window_ms = inputs.duration_ms(form.get("window", ""), "Interval")
    rate = numbers["rate_limit.max"]
    config = queue_api.QueueConfig(
        max_active=numbers["max_active"],
        max_jobs=numbers["max_jobs"],
        group_concurrency=numbers["group_concurrency"],
        rate_limit=types.RateLimit(max=rate, window_ms=window_ms if rate else 0),
    )
    revision = inputs.whole_number(form.get("revision", ""), "The revision")
    request = queue_api.UpdateQueueRequest(
        queue=context.param("id"), config=config, if_revision=revision
    )
    try:
        await context.admin.update_queue(request)
    except errors.InvalidArgument as error:
        labels = _LIMITS | {"rate_limit.window_ms": "Interval"}
        raise inputs.with_label(error, labels, prefix="config.") from None
    return f"Saved the limits of {context.param('id')}."


async def _save_payload(context: Context, form: Mapping[str, str]) -> str | Response:
    """Replace a job's payload, and retry the job if the form has said so."""
    job = await jobs.load(context, context.param("id"))
    retry = await _propose_retry(context, job)
    is_new_retry = retry is not None and not questions.is_confirmed(context, retry.facts)
    if is_new_retry or str(job.revision) != form.get("revision"):
        return await _payload_form(context, _CHANGED, form.get("payload", ""))
    request = job_api.UpdateJobRequest(
        job_id=job.job_id,
        data=inputs.json_text(form.get("payload", ""), "payload"),
        if_revision=job.revision,
    )
    await context.admin.update_job(request)
    if retry is None:
        return "Saved the payload."
    try:
        return f"Saved the payload. {await retry.apply()}"
    except (errors.FailedPrecondition, errors.AlreadyExists, errors.RevisionMismatch) as error:
        return f"Saved the payload, but did not retry the job: {error.message}."


async def _send_signal(context: Context, form: Mapping[str, str]) -> str:
    name = form.get("signal", "")
    request = job_api.SignalJobRequest(
        job_id=context.param("id"),
        name=name,
        value=inputs.json_text(form.get("value", ""), "value"),
    )
    if (kind := context.param("subject")) == "message":
        request.message_id = form.get("message_id") or secrets.token_hex(12)
    if (await context.admin.signal_job(request)).late:
        return f"The wait for {name} had already timed out."
    return f"Sent the {kind} {name}."


async def _decide(context: Context, form: Mapping[str, str]) -> str:
    since_ms = inputs.whole_number(context.param("since"), "The start time", digits=15)
    request = flow_api.DecideApprovalRequest(job_id=context.param("id"), if_started_at_ms=since_ms)
    if context.param("subject") == "approval":
        request.approve_json = inputs.json_text(form.get("value", ""), "value").decode()
    else:
        request.reject_reason = form.get("reason", "").strip()
    response = await context.admin.decide_approval(request)
    return f"The step {'had already been' if response.existing else 'was'} {flow_steps.describe_decision(response.decision)}."


async def _mark_done(context: Context, form: Mapping[str, str]) -> str | Response:
    """Mark a step and the other selected steps as done. Return the confirmation."""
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
            results[job_id] = inputs.json_text(form[name], "result").decode()
        except HTTPException as error:
            job = (await context.admin.get_job(job_api.GetJobRequest(job_id=job_id))).job
            path = await step_path(context, job, {})
            raise HTTPException(400, f"Step {path or job.name}: {error.detail}") from None
    plan = await retries.preview_done(context, await jobs.load(context, context.param("id")))
    if not questions.is_confirmed(context, plan.facts):
        return await _done_form(context)
    steps = list(result_inputs)
    return await retries.mark_done(context, context.param("flow"), steps, results, plan)


SAVES: Final[dict[str, Callable[[Context, Mapping[str, str]], Awaitable[str | Response]]]] = {
    "queue": _save_limits,
    "job": _save_payload,
    "signal": _send_signal,
    "message": _send_signal,
    "approval": _decide,
    "rejection": _decide,
    "done": _mark_done,
}
