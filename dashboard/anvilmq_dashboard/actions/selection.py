"""Actions on the jobs that the user has selected in a list."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from starlette.exceptions import HTTPException
from starlette.responses import Response

from anvilmq import errors
from anvilmq.tooling import retry_consent
from anvilmq_dashboard.actions import retries, single
from anvilmq_dashboard.presentation.formats import plural
from anvilmq_dashboard.web.context import Context
from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import types_pb2 as types

_MAX_JOBS: Final = 200
_PAST: Final = {
    "retry": "Retried",
    "redrive": "Sent back",
    "promote": "Promoted",
    "cancel": "Cancelled",
    "delete": "Deleted",
}
_EFFECTS: Final = {
    "cancel": "They will not run.",
    "delete": "Their descendants are also deleted. This cannot be undone.",
}


async def perform(context: Context) -> Response:
    """Apply the action in the URL to each selected job, and report how many succeeded and the first
    refusal.
    """
    verb = context.param("verb")
    past_tense = context.choice("verb", _PAST)
    form = await context.form()
    ticked_ids = [value for name, value in form if name == "job"]
    job_ids = list(dict.fromkeys(ticked_ids))
    if not 1 <= len(job_ids) <= _MAX_JOBS:
        raise HTTPException(400, f"Select from 1 to {_MAX_JOBS} jobs.")
    if not context.param("confirmed"):
        completed_ids = await _find_completed(context, job_ids) if verb == "retry" else []
        if effect := await _describe(context, verb, job_ids, len(completed_ids)):
            return context.render(
                "selection.html",
                verb=verb,
                job_ids=job_ids,
                completed_ids=completed_ids,
                effect=effect,
            )
    confirmed_completed = {value for name, value in form if name == "completed"}
    # A parent waits only for the children that are unfinished when it is retried. A child is newer
    # than its parent, but its dead letter is older.
    if verb == "retry":
        job_ids.sort(reverse=True)
    elif verb == "redrive":
        job_ids.sort()
    error_messages = []
    warnings = []
    for job_id in job_ids:
        try:
            # `_apply` returns the broker's warnings as text to append to the message, or "".
            warning_text = await _apply(context, verb, job_id, job_id in confirmed_completed)
            warnings.append(warning_text)
        except errors.CallError as error:
            error_messages.append(error.message)
    success_count = len(job_ids) - len(error_messages)
    message = f"{past_tense} {plural(success_count, 'job')}."
    distinct_warnings = dict.fromkeys(warnings)
    message += "".join(distinct_warnings)
    if error_messages:
        message += f" Skipped {plural(len(error_messages), 'job')}: {error_messages[0]}"
    return context.render("done.html", message=message)


async def _find_completed(context: Context, job_ids: list[str]) -> list[str]:
    completed_ids = []
    for job_id in job_ids:
        # The retry itself reports a job that cannot be read.
        with suppress(errors.NotFound, errors.PermissionDenied, errors.InvalidArgument):
            request = job_api.GetJobRequest(job_id=job_id, view=types.JOB_VIEW_BASIC)
            if (await context.admin.get_job(request)).job.state == types.JOB_STATE_COMPLETED:
                completed_ids.append(job_id)
    return completed_ids


async def _describe(context: Context, verb: str, job_ids: list[str], completed: int) -> str:
    """Return what the user must confirm first, or "" if the action can start at once."""
    if verb not in ("retry", "redrive"):
        return _EFFECTS.get(verb, "")
    warnings = [await retries.preview_job(context, verb, job_id) for job_id in job_ids]
    if completed:
        warnings.insert(0, f"This repeats the work of {plural(completed, 'completed job')}.")
    return "".join(dict.fromkeys(warnings)).lstrip()


async def _apply(context: Context, verb: str, job_id: str, repeats_completed: bool) -> str:
    """Act on one job, and return the broker's warnings as sentences, or "" if there are none.

    Only a retry or a redrive can have warnings. They call the broker directly, because the actions
    in `single.ACTIONS` return a whole confirmation and not the warnings alone.
    """
    accepts = retries.confirmed(context, repeats_completed=repeats_completed)
    if verb == "retry":
        retry = job_api.RetryJobRequest(job_id=job_id)
        retried = await retry_consent.send(context.admin.retry_job, retry, accepts)
        return retries.warnings(retried.later_steps, retried.warnings)
    if verb == "redrive":
        redrive = job_api.RedriveJobRequest(job_id=job_id)
        redriven = await retry_consent.send(context.admin.redrive_job, redrive, accepts)
        if redriven.already_retried:
            return " Jobs that had already been retried do not run again."
        return retries.warnings(redriven.later_steps, redriven.warnings)
    await single.ACTIONS[f"{verb}-job"].run(context, job_id)
    return ""
