"""Previews and runs a scheduler's backfill. The browser requests each step, so closing the dialog
starts no more runs.
"""

from __future__ import annotations

import asyncio
import secrets
from collections import Counter
from datetime import datetime
from typing import Final

from starlette.exceptions import HTTPException
from starlette.responses import Response

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq.tooling import backfilling, proto_values
from anvilmq_dashboard.actions import bulk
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
    template = "backfill.html"

    def __init__(
        self, name: str, runs: list[backfilling.BackfillRun], parallel: int, run_key: str
    ) -> None:
        self.id = secrets.token_hex(16)
        self.name, self.runs, self.parallel = name, runs, parallel
        self.confirmed, self.error = False, ""
        self.started = self.existing = 0
        self.outcomes = Counter[str]()
        self.unfinished: list[str] = []
        self._backfill = backfilling.Backfill(name, parallel, run_key)
        self._lock = asyncio.Lock()

    async def advance(self, admin: Admin, *, confirmed: bool) -> None:
        async with self._lock:
            if confirmed and not self.error:
                self.confirmed = True
                try:
                    await self._start_runs(admin)
                    await self._collect_runs(admin)
                except errors.CallError as error:
                    self.error = str(error)

    async def _start_runs(self, admin: Admin) -> None:
        for run in self.runs[self.started : self.started + self.parallel - len(self.unfinished)]:
            response = await admin.trigger_scheduler(self._backfill.request(run))
            self.started += 1
            self.existing += response.existing
            self.unfinished.append(response.job_id or response.flow_id)

    async def _collect_runs(self, admin: Admin) -> None:
        outcomes = await asyncio.gather(*(_outcome(admin, job_id) for job_id in self.unfinished))
        self.outcomes.update(filter(None, outcomes))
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
        runs = await backfilling.with_outcomes(
            context.admin.list_ticks, context.param("name"), runs
        )
        runs = await backfilling.with_inputs(context.admin.trigger_scheduler, scheduler, runs)
        operation = _Operation(context.param("name"), runs, parallel, form.get("run_key", ""))
    except backfilling.InvalidOption as error:
        raise HTTPException(400, f"{_LABELS[error.option]}: {error.problem}.") from None
    if not runs:
        raise HTTPException(400, "The scheduler has no scheduled times in this range.")
    return bulk.begin(context, operation)


async def _scheduler(context: Context) -> Scheduler:
    response = await context.admin.get_scheduler(GetSchedulerRequest(name=context.param("name")))
    return response.scheduler
