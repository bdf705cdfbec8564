"""Retries the runs that the user has selected in a list, after showing the plan of each."""

from dataclasses import dataclass
from typing import Final

from starlette.exceptions import HTTPException
from starlette.responses import Response

from anvilmq import errors
from anvilmq.management import run_times
from anvilmq_dashboard.actions import jobs, questions, retries
from anvilmq_dashboard.actions.questions import Proposal, Question
from anvilmq_dashboard.web import run_dates
from anvilmq_dashboard.web.context import Context
from anvilmq_operations.descriptions import run_parameters
from anvilmq_proto.v1 import flow_service_pb2 as flow_api
from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import types_pb2 as types

_MAX_RUNS: Final = 100
_RETRYABLE: Final = (types.JOB_STATE_FAILED, types.JOB_STATE_CANCELLED)


@dataclass
class SelectedRun:
    """A selected run, which is a flow or a scheduler's single job.

    Attributes:
        job: The run's root, or None if it cannot be read.
        time: The time that a flow is for, as text.
        text: The description of the plan, or the outcome of the retry.
        problem: The reason why the run is not retried, or an empty string.
    """

    job_id: str
    job: types.Job | None = None
    time: str = ""
    text: str = ""
    problem: str = ""
    proposal: Proposal[str] | None = None

    @property
    def facts(self) -> list[str]:
        return [f"{self.job_id}: {fact}" for fact in self.proposal.facts] if self.proposal else []


async def perform(context: Context) -> Response:
    """Show what a retry of each selected run would do. Once confirmed, retry them, oldest first."""
    job_ids = sorted({value for name, value in await context.form() if name == "job"})
    if not 1 <= len(job_ids) <= _MAX_RUNS:
        raise HTTPException(400, f"Select from 1 to {_MAX_RUNS} runs.")
    runs = [await _load(context, job_id) for job_id in job_ids]
    flow_ids = [run.job_id for run in runs if run.job and run.job.flow_id]
    times = run_times.by_flow(await run_parameters.fetch(context.admin, flow_ids))
    for run in runs:
        if run.job is not None:
            run.time = times.get(run.job_id) or await run_dates.of_tick(context, run.job)
        await _propose(context, run, is_alone=len(runs) == 1)
    facts = frozenset(fact for run in runs for fact in run.facts)
    if not questions.is_confirmed(context, facts):
        question = Question(facts)
        return questions.ask(context, "run_retries.html", question, runs=runs, is_confirmed=False)
    for run in runs:
        await _retry(run)
    return context.render(
        "run_retries.html", runs=runs, is_confirmed=True, question_id="", change=""
    )


async def _load(context: Context, job_id: str) -> SelectedRun:
    try:
        job = await jobs.load(context, job_id)
    except (errors.NotFound, errors.PermissionDenied) as error:
        return SelectedRun(job_id, problem=error.message)
    if not context.can("admin", job.queue):
        return SelectedRun(
            job_id, job, problem=f"a retry needs the admin scope on queue {job.queue}"
        )
    if job.state not in _RETRYABLE:
        # Someone may have retried it since the list was shown, and a completed job would run again.
        return SelectedRun(job_id, job, problem="it is no longer failed or cancelled")
    return SelectedRun(job_id, job)


async def _propose(context: Context, run: SelectedRun, *, is_alone: bool) -> None:
    """Record the plan or its error in the run, so that one error does not hide others."""
    job = run.job
    if job is None or run.problem:
        return
    try:
        if job.flow_id:
            plan = await retries.fetch_plan(context, flow_api.RetryFlowRequest(flow_id=job.job_id))
            preview = retries.Preview(plan, is_alone)
            effect = retries.describe_plan(plan)
            run.proposal = retries.propose_planned_retry(context, job, preview, effect)
            run.text = run.proposal.text
        else:
            # Unlike the proposal, this raises the error that would refuse the retry.
            await retries.fetch_plan(context, job_api.RetryJobRequest(job_id=job.job_id))
            run.proposal = await jobs.propose_with_message("retry", context, job, is_alone=is_alone)
            run.text = f"The job will run again.{run.proposal.warnings}"
    except errors.CallError as error:
        run.problem = error.message


async def _retry(run: SelectedRun) -> None:
    if run.proposal is None:
        return
    try:
        run.text = await run.proposal.apply()
    except errors.CallError as error:
        run.problem = error.message
