"""Actions on the jobs that the user has selected in a list."""

from collections.abc import Iterable
from typing import Final

from starlette.exceptions import HTTPException
from starlette.responses import Response

from anvilmq import errors
from anvilmq.management.action_pages import ActionResult
from anvilmq_dashboard.actions import jobs, questions
from anvilmq_dashboard.actions.questions import Proposal, Question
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
    proposals: dict[str, Proposal[ActionResult]] = {}
    selected = []
    result = ActionResult()
    for job_id in job_ids:
        try:
            job = await jobs.load(context, job_id)
            proposals[job_id] = await jobs.propose(context, verb, job, is_alone=len(job_ids) == 1)
            selected.append(job)
        except errors.CallError as error:
            result += _skipped(error.reason, error.message)
    effect = _describe(verb, selected, proposals.values())
    is_answered = questions.answered(context) is not None
    if effect and not is_answered:
        facts = frozenset(fact for one in proposals.items() for fact in _facts_of(*one))
        values = {"verb": verb, "job_ids": job_ids, "jobs": selected, "effect": effect}
        return questions.ask(context, "selection.html", Question(facts), **values)
    # A parent waits only for the children that are unfinished when it is retried. A child is newer
    # than its parent, but its dead letter is older.
    for job_id, proposal in sorted(proposals.items(), reverse=verb == "retry"):
        if is_answered and not questions.is_confirmed(context, _facts_of(job_id, proposal)):
            result += _skipped(
                "CHANGED", f"job {job_id} has changed since the confirmation was shown"
            )
            continue
        try:
            result += await proposal.apply()
        except errors.CallError as error:
            result += _skipped(error.reason, error.message)
    return context.render("done.html", message=outcomes.describe(verb, result))


def _facts_of(job_id: str, proposal: Proposal[ActionResult]) -> list[str]:
    """Name the job in each fact, because a warning about one job does not cover another."""
    return [job_id, *(f"{job_id}: {fact}" for fact in proposal.facts)]


def _describe(
    verb: str, selected: list[types.Job], proposals: Iterable[Proposal[ActionResult]]
) -> str:
    """Return what the user must confirm first, or "" if the action can start at once."""
    if verb not in ("retry", "redrive"):
        return _EFFECTS.get(verb, "")
    warnings = [proposal.warnings for proposal in proposals]
    completed = sum(job.state == types.JOB_STATE_COMPLETED for job in selected)
    if completed and verb == "retry":
        warnings.insert(0, f"This repeats the work of {plural(completed, 'completed job')}.")
    return "".join(dict.fromkeys(warnings)).lstrip()


def _skipped(reason: str, message: str) -> ActionResult:
    return ActionResult(skipped=1, skip_reasons={reason: message})
