"""Actions on the jobs that the user has selected in a list."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from starlette.exceptions import HTTPException
from starlette.responses import Response

from anvilmq import errors
from anvilmq.tooling.action_pages import ActionResult
from anvilmq_dashboard.actions import jobs, retries
from anvilmq_dashboard.presentation import outcomes
from anvilmq_dashboard.presentation.formats import plural
from anvilmq_dashboard.web.context import Context
from anvilmq_proto.v1 import types_pb2 as types

_MAX_JOBS: Final = 200
_EFFECTS: Final = {
    "cancel": "They will not run. If one is running, its worker will be asked to stop.",
    "delete": "Their descendants are also deleted. This cannot be undone.",
}


async def perform(context: Context) -> Response:
    """Apply the action in the URL to each selected job, and report what the broker did."""
    verb = context.param("verb")
    context.choice("verb", jobs.VERBS)
    form = await context.form()
    job_ids = sorted({value for name, value in form if name == "job"})
    if not 1 <= len(job_ids) <= _MAX_JOBS:
        raise HTTPException(400, f"Select from 1 to {_MAX_JOBS} jobs.")
    if not context.param("confirmed"):
        selected = await _load_existing(context, job_ids)
        if effect := await _describe(context, verb, selected):
            return context.render(
                "selection.html",
                verb=verb,
                job_ids=job_ids,
                jobs=[(job, jobs.version_of(job)) for job in selected],
                effect=effect,
            )
    # A parent waits only for the children that are unfinished when it is retried. A child is newer
    # than its parent, but its dead letter is older.
    if verb == "retry":
        job_ids.reverse()
    fields = dict(form)
    result = ActionResult()
    for job_id in job_ids:
        result += await _apply(context, verb, job_id, fields.get(f"seen-{job_id}", ""))
    return context.render("done.html", message=outcomes.describe(verb, result))


async def _load_existing(context: Context, job_ids: list[str]) -> list[types.Job]:
    selected = []
    for job_id in job_ids:
        # The action itself reports a job that cannot be read.
        with suppress(errors.NotFound, errors.PermissionDenied, errors.InvalidArgument):
            selected.append(await jobs.load(context, job_id))
    return selected


async def _describe(context: Context, verb: str, selected: list[types.Job]) -> str:
    """Return what the user must confirm first, or "" if the action can start at once."""
    if verb not in ("retry", "redrive"):
        return _EFFECTS.get(verb, "")
    warnings = [await retries.preview_job(context, verb, job.job_id) for job in selected]
    completed = sum(job.state == types.JOB_STATE_COMPLETED for job in selected)
    if completed and verb == "retry":
        warnings.insert(0, f"This repeats the work of {plural(completed, 'completed job')}.")
    return "".join(dict.fromkeys(warnings)).lstrip()


async def _apply(context: Context, verb: str, job_id: str, seen: str) -> ActionResult:
    """Act on one job, unless it has changed since the confirmation showed it as `seen`."""
    try:
        job = await jobs.load(context, job_id)
        # A cancellation reports by itself that a job has finished.
        if verb != "cancel" and seen not in ("", jobs.version_of(job)):
            reason = f"job {job_id} has changed since the confirmation was shown"
            return ActionResult(skipped=1, skip_reasons={"CHANGED": reason})
        return await jobs.VERBS[verb](context, job)
    except errors.CallError as error:
        return ActionResult(skipped=1, skip_reasons={error.reason: error.message})
