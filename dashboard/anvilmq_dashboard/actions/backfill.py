"""Previews and runs a scheduler's backfill. The browser requests each step, so closing the dialog
starts no more runs.
"""

import asyncio
import secrets
from collections import Counter
from datetime import datetime
from typing import Final

from starlette.exceptions import HTTPException
from starlette.responses import Response

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq.management import backfilling
from anvilmq.rpc import proto_values
from anvilmq_dashboard.actions import bulk, questions
from anvilmq_dashboard.web.context import Context
from anvilmq_proto.v1.job_service_pb2 import WaitJobRequest
from anvilmq_proto.v1.scheduler_service_pb2 import GetSchedulerRequest, Scheduler
from anvilmq_proto.v1.types_pb2 import JobState

_LABELS: Final = {
    "start": "From",
    "end": "Until",
    "parallel": "Runs at a time",
    "run_key": "Run key",
}
_WAIT_MS: Final = 1_000


class _Operation:
    """A backfill. It asks again about the remaining runs if one of them gains a risk.

    Attributes:
        remaining: The runs that have yet to be requested, as the latest question has shown them.
        started: The number of runs that this backfill has created.
        existing: The number that an earlier backfill had created.
        outcomes: How the started runs have ended.
        change: Why the user is being asked again, if so.
    """

    template = "backfill.html"

    def __init__(self, scheduler: Scheduler, parallel: int, run_key: str) -> None:
        self.id = secrets.token_hex(16)
        self.question_id = ""
        self.name, self.parallel = scheduler.name, parallel
        self._scheduler = scheduler
        self.confirmed, self.error = False, ""
        self.change = ""
        self.remaining: list[backfilling.BackfillRun] = []
        self.started = self.existing = 0
        self.outcomes = Counter[str]()
        self.unfinished: list[str] = []
        self._started_ids: set[str] = set()
        self._risks: frozenset[str] = frozenset()
        self._backfill = backfilling.Backfill(scheduler.name, parallel, run_key)
        self._lock = asyncio.Lock()

    async def ask(self, admin: Admin, runs: list[backfilling.BackfillRun]) -> None:
        """Preview runs, and wait for a new confirmation."""
        self.remaining = await self._backfill.preview(admin, self._scheduler, runs)
        self._risks = backfilling.risks_of(self.remaining)
        self.question_id = secrets.token_hex(12)
        self.confirmed = False

    async def advance(self, admin: Admin, *, confirmed: bool) -> None:
        question_id = self.question_id
        async with self._lock:
            if not confirmed or question_id != self.question_id or self.error:
                return
            try:
                if await self._check(admin) and await self._start_runs(admin):
                    await self._collect_runs(admin)
                else:
                    self.change = questions.CHANGED
                    await self.ask(admin, self.remaining)
            except errors.CallError as error:
                self.confirmed = True
                self.error = str(error)

    async def _check(self, admin: Admin) -> bool:
        """Before the first run of an answer, return whether all of them are as they were shown."""
        if self.confirmed:
            return True
        self.confirmed = True
        current = await self._backfill.preview(admin, self._scheduler, self.remaining)
        return backfilling.risks_of(current) <= self._risks

    async def _start_runs(self, admin: Admin) -> bool:
        """Fill the free places, and return False if the next run needs a new question."""
        while self.remaining and len(self.unfinished) < self.parallel:
            response = await self._backfill.start_as_shown(admin, self.remaining[0], self._risks)
            if response is None:
                return False
            del self.remaining[0]
            run_id = response.job_id or response.flow_id
            self.unfinished.append(run_id)
            if response.existing:
                self.existing += 1
            else:
                self.started += 1
                self._started_ids.add(run_id)
        return True

    async def _collect_runs(self, admin: Admin) -> None:
        outcomes = await asyncio.gather(*(_outcome(admin, job_id) for job_id in self.unfinished))
        for job_id, outcome in zip(self.unfinished, outcomes, strict=True):
            if outcome and job_id in self._started_ids:
                self.outcomes[outcome] += 1
        self.unfinished = [
            job_id for job_id, outcome in zip(self.unfinished, outcomes, strict=True) if not outcome
        ]


async def _outcome(admin: Admin, job_id: str) -> str:
    """Wait briefly, and return how a run ended or an empty string."""
    try:
        job = (await admin.wait_job(WaitJobRequest(job_id=job_id, wait_ms=_WAIT_MS))).job
    except errors.JobNotFound:
        return "removed"
    return proto_values.enum_name(JobState, job.state) if job.finished_at_ms else ""


async def show_form(context: Context) -> Response:
    schedule = (await _scheduler(context)).spec.schedule
    return context.render("backfill.html", operation=None, schedule=schedule, labels=_LABELS)


async def preview(context: Context) -> Response:
    scheduler = await _scheduler(context)
    form = dict(await context.form())
    try:
        start = datetime.fromisoformat(form.get("start", ""))
        end = datetime.fromisoformat(form["end"]) if form.get("end") else None
        parallel = int(form.get("parallel", "1"))
    except ValueError:
        raise HTTPException(
            400, "Enter times such as 2030-01-31T09:30, and a whole number of runs."
        ) from None
    try:
        runs = await backfilling.plan(
            context.admin.preview_schedule,
            scheduler.spec.schedule,
            start,
            end,
            context.info.now_at_ms,
        )
        operation = _Operation(scheduler, parallel, form.get("run_key", ""))
    except backfilling.InvalidOption as error:
        raise HTTPException(400, f"{_LABELS[error.option]}: {error.problem}.") from None
    if not runs:
        raise HTTPException(400, "The scheduler has no scheduled times in this range.")
    await operation.ask(context.admin, runs)
    return bulk.begin(context, operation)


async def _scheduler(context: Context) -> Scheduler:
    response = await context.admin.get_scheduler(GetSchedulerRequest(name=context.param("name")))
    return response.scheduler
