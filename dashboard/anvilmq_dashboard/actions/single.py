"""Actions on one item, which the `id` parameter identifies."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

from starlette.exceptions import HTTPException
from starlette.responses import Response

from anvilmq import errors
from anvilmq_dashboard.actions import cancellations, jobs, pauses, questions, retries
from anvilmq_dashboard.actions.questions import Proposal, Question
from anvilmq_dashboard.web import run_dates
from anvilmq_dashboard.web.context import Context
from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import scheduler_service_pb2 as scheduler_api
from anvilmq_proto.v1 import types_pb2 as types

type Propose = Callable[[Context], Awaitable[Proposal[str]]]


async def perform(context: Context) -> Response:
    """Apply the action if it needs no confirmation, or has one that still holds. Otherwise, ask."""
    propose = context.choice("action", ACTIONS)
    proposal = await propose(context)
    needs_answer = bool(proposal.text or context.param("confirmed"))
    if not needs_answer or questions.is_confirmed(context, proposal.facts):
        with suppress(errors.RevisionMismatch):
            return context.render("done.html", message=await proposal.apply())
        proposal = await propose(context)
    if not proposal.text:
        raise HTTPException(409, questions.CHANGED)
    verb, subject = context.param("action").split("-")
    time = ""
    if verb in ("retry", "restart"):
        time = await run_dates.of_run(context, await jobs.load(context, context.param("id")))
    return questions.ask(
        context,
        "confirm.html",
        Question(proposal.facts),
        verb=verb,
        subject=subject,
        effect=proposal.effect,
        warnings=proposal.warnings,
        time=time,
    )


def _on_job(propose: Callable[[Context, types.Job], Awaitable[Proposal[str]]]) -> Propose:
    async def load_and_propose(context: Context) -> Proposal[str]:
        return await propose(context, await jobs.load(context, context.param("id")))

    return load_and_propose


async def _continue_job(context: Context, job: types.Job) -> Proposal[str]:
    async def apply() -> str:
        request = job_api.PromoteJobRequest(job_id=job.job_id, continue_held=True)
        await context.admin.promote_job(request)
        return "The job no longer has to reach its saved steps, and will run again."

    effect = (
        f"Job {jobs.name_of(job)} will continue without reaching all of its saved steps. "
        "A step that has been renamed will run again."
    )
    return Proposal(apply, effect, facts=frozenset({f"held because {job.blocked.message}"}))


async def _cancel_repair(context: Context) -> Proposal[str]:
    name = context.param("id")

    async def apply() -> str:
        response = await context.admin.cancel_repair(scheduler_api.CancelRepairRequest(name=name))
        if response.repair.state != types.REPAIR_STATE_CANCELLED:
            return f"{name} has no running repair."
        return f"Cancelled the repair of {name}."

    effect = (
        "The remaining ticks will not be repaired. A run that has started can finish, "
        "although under Replace a regular run can still cancel it. Under Forbid and Replace, "
        "a run that has not started is cancelled when the next regular run is due. "
        "So is a run that waits in a queue that the scheduler no longer uses."
    )
    repair = await _load_repair(context)
    return Proposal(apply, effect, facts=frozenset({f"repair of {repair.started_at_ms}"}))


async def _dismiss_repair(context: Context) -> Proposal[str]:
    name = context.param("id")

    async def apply() -> str:
        await context.admin.cancel_repair(scheduler_api.CancelRepairRequest(name=name))
        return f"Dismissed the repair of {name}."

    # The same call cancels a running repair, which someone may have started since the page loaded.
    if (await _load_repair(context)).state == types.REPAIR_STATE_RUNNING:
        raise HTTPException(409, f"Another repair of {name} has been started.")
    return Proposal(apply)


async def _load_repair(context: Context) -> types.Repair:
    request = scheduler_api.GetSchedulerRequest(name=context.param("id"))
    return (await context.admin.get_scheduler(request)).scheduler.health.repair


ACTIONS: Final[dict[str, Propose]] = {
    **{f"{verb}-job": _on_job(partial(jobs.propose_with_message, verb)) for verb in jobs.VERBS},
    "restart-job": _on_job(retries.propose_restart),
    "continue-job": _on_job(_continue_job),
    "stop-job": _on_job(cancellations.stop_job),
    "retry-flow": _on_job(retries.propose_flow_retry),
    "retry-step": _on_job(retries.propose_step_retry),
    "cancel-flow": cancellations.cancel_flow,
    "stop-flow": cancellations.stop_flow,
    "pause-queue": pauses.propose_queue_pause,
    "resume-queue": pauses.propose_queue_resumption,
    "pause-group": pauses.propose_group_pause,
    "resume-group": pauses.propose_group_resumption,
    "skip-job": pauses.propose_skip,
    "suspend-scheduler": pauses.propose_suspension,
    "resume-scheduler": pauses.propose_scheduler_resumption,
    "cancel-repair": _cancel_repair,
    "dismiss-repair": _dismiss_repair,
}
