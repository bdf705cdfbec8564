"""Actions on the jobs that the user has selected in a list."""

from __future__ import annotations

from typing import Final

from starlette.exceptions import HTTPException
from starlette.responses import Response

from anvilmq import errors
from anvilmq_dashboard.actions import single
from anvilmq_dashboard.presentation.formats import plural
from anvilmq_dashboard.web.context import Context

_MAX_JOBS: Final = 200
_PAST: Final = {
    "retry": "Retried",
    "redrive": "Sent back",
    "promote": "Promoted",
    "cancel": "Cancelled",
    "delete": "Deleted",
}


async def perform(context: Context) -> Response:
    verb, past = context.param("verb"), context.choice("verb", _PAST)
    job_ids = list(dict.fromkeys(value for name, value in await context.form() if name == "job"))
    if not 1 <= len(job_ids) <= _MAX_JOBS:
        raise HTTPException(400, f"Select from 1 to {_MAX_JOBS} jobs.")
    action = single.ACTIONS[f"{verb}-job"]
    if action.describe and not context.param("confirmed"):
        return context.render("selection.html", verb=verb, job_ids=job_ids)
    rejected = []
    for job_id in job_ids:
        try:
            await action.run(context, job_id)
        except errors.CallError as error:
            rejected.append(error.message)
    skipped = f" Skipped {plural(len(rejected), 'job')}: {rejected[0]}" if rejected else ""
    return context.render("done.html", message=f"{past} {plural(len(job_ids) - len(rejected), 'job')}.{skipped}")
