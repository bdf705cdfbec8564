"""Actions on everything that matches a filter.

An operation counts the matches, waits for confirmation and then applies the action. Each HTTP
request processes one page. The browser sends the next request, so it can show progress, and closing
the dialog stops the operation.
"""

import asyncio
import secrets
from typing import Any, Final, Protocol

from starlette.exceptions import HTTPException
from starlette.responses import Response

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq.management import run_times
from anvilmq.management.action_pages import ActionPages
from anvilmq_dashboard.actions import bulk_pauses, pauses, questions
from anvilmq_dashboard.web import filters
from anvilmq_dashboard.web.context import Context
from anvilmq_operations.consent import confirmations
from anvilmq_operations.consent.confirmations import Targets
from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import queue_service_pb2 as queue_api
from anvilmq_proto.v1.flow_service_pb2 import RunTime

_MAX_OPERATIONS: Final = 16
_MAX_SHOWN_RUNS: Final = 50
_MAX_HALTED_QUEUES: Final = 10
_JOB_REQUESTS: Final[dict[str, Any]] = {
    "retry": job_api.RetryJobsRequest,
    "redrive": job_api.RedriveJobsRequest,
    "promote": job_api.PromoteJobsRequest,
    "cancel": job_api.CancelJobsRequest,
    "delete": job_api.DeleteJobsRequest,
}
SUBJECTS: Final = {
    "job": tuple(_JOB_REQUESTS),
    "queue": ("pause", "resume"),
    "group": ("pause", "resume"),
}
"""The verbs of each subject."""


def _job_targets(context: Context) -> Targets:
    job_filter = filters.jobs(context)
    if job_filter.search:
        raise HTTPException(400, "Bulk actions do not support search. Filter by job name instead.")
    request = context.choice("verb", _JOB_REQUESTS)(
        filter=job_filter, all_queues=not job_filter.queue
    )
    if isinstance(request, job_api.CancelJobsRequest):
        request.reason = context.reason("Cancelled")
    if isinstance(request, job_api.RetryJobsRequest | job_api.RedriveJobsRequest):
        request.include_compensated = bool(context.param("include_compensated"))
        request.include_old = bool(context.param("include_old"))
        request.include_overtaken = bool(context.param("include_overtaken"))
    return Targets(request, context.info)


class Operation(Protocol):
    """Work that proceeds by one step for each request from the browser.

    Attributes:
        question_id: Confirms the current question. It changes when the operation asks again.
    """

    id: str
    template: str
    question_id: str

    async def advance(self, admin: Admin, *, confirmed: bool) -> None: ...


class _Operation:
    """Selects its targets and counts them. Once confirmed, it changes only those.

    Attributes:
        checking: A second dry run, for an action whose plans may have changed since the first.
        change: Why the user is being asked again, if so.
    """

    template = "bulk.html"

    def __init__(self, context: Context) -> None:
        context.choice("subject", SUBJECTS)
        self.id = secrets.token_hex(16)
        self.question_id = secrets.token_hex(12)
        self.verb, self.subject = context.param("verb"), context.param("subject")
        self.filters = filters.selected(context, self.subject)
        self.parameters = dict(context.request.query_params)
        self.targets: Targets | None = None
        self.counting: ActionPages | bulk_pauses.Listing
        self.applying: ActionPages | bulk_pauses.Changes
        self.checking: ActionPages | None = None
        if self.subject == "job":
            self.targets = _job_targets(context)
            self._plan_jobs(self.targets)
        else:
            self.counting = bulk_pauses.Listing(context)
            self.applying = bulk_pauses.Changes(self.counting.changes)
        self.confirmed = False
        self.change = ""
        self.error = ""
        self.waiting_groups: dict[str, list[str]] = {}
        self._lock = asyncio.Lock()

    def _plan_jobs(self, targets: Targets) -> None:
        self.counting = targets.pages(dry_run=True)
        self.applying = targets.pages(dry_run=False)
        if confirmations.has_plans(targets.request):
            self.checking = targets.pages(dry_run=True)

    @property
    def is_counting(self) -> bool:
        return self.counting.more or (self.targets is not None and self.targets.more)

    async def advance(self, admin: Admin, *, confirmed: bool) -> None:
        question_id = self.question_id
        async with self._lock:
            if self.is_counting:
                await self._count(admin)
            elif confirmed and question_id == self.question_id and not self.error:
                self.confirmed = True
                try:
                    if await self._check(admin) and self.applying.more:
                        await self._apply(admin)
                except errors.CallError as error:
                    # The user needs the totals so far, which an error page would not show.
                    self.error = str(error)

    async def _count(self, admin: Admin) -> None:
        if self.targets is not None and self.targets.more:
            await self.targets.send(admin)
            if self.targets.more:
                return
            self._plan_jobs(self.targets)
        await self.counting.send(admin)

    async def _check(self, admin: Admin) -> bool:
        """Continue the second dry run, and return whether it has ended with no more than before."""
        if self.targets is None or self.checking is None:
            return True
        await self.checking.send(admin)
        if self.checking.more:
            return False
        if not confirmations.does_more(self.checking.result, self.counting.result):
            self.checking = None
            return True
        self.counting = self.checking
        self.checking = self.targets.pages(dry_run=True)
        self.confirmed = False
        self.change = questions.CHANGED
        self.question_id = secrets.token_hex(12)
        return False

    async def _apply(self, admin: Admin) -> None:
        await self.applying.send(admin)
        if self.verb == "retry" and self.applying.result.changed and not self.applying.more:
            self.waiting_groups = await _find_waiting_groups(admin, self.filters.get("queue", ""))

    @property
    def shown_runs(self) -> list[job_api.PlannedRun]:
        """The plans that the confirmation lists, starting with the runs that are skipped."""
        runs = sorted(self.counting.result.runs, key=lambda run: not run.skip_reason)
        return runs[:_MAX_SHOWN_RUNS]

    @staticmethod
    def time_of(run: job_api.PlannedRun) -> str:
        """Describe the time that a planned run is for."""
        return run_times.describe(RunTime(at_ms=run.run_time_ms, time_zone=run.time_zone))


async def _find_waiting_groups(admin: Admin, name: str) -> dict[str, list[str]]:
    """Return, by queue, some groups that are still halted although their failed job was retried."""
    request = queue_api.ListQueuesRequest(name_prefix=name, page_size=1_000)
    queues = (await admin.list_queues(request)).queues
    halted = [one.queue for one in queues if one.halted_group_count and name in ("", one.queue)]
    waiting: dict[str, list[str]] = {}
    for queue in halted[:_MAX_HALTED_QUEUES]:
        listing = queue_api.ListGroupsRequest(queue=queue, halted_only=True, page_size=1_000)
        for group in (await admin.list_groups(listing)).groups:
            if pauses.has_retried_job(group):
                waiting.setdefault(queue, []).append(group.group_id)
    return waiting


async def start(context: Context) -> Response:
    if not context.can("admin", context.param("queue")):
        raise HTTPException(403, "Bulk actions require a token with the admin scope.")
    operation = _Operation(context)
    await operation.advance(context.admin, confirmed=False)
    return begin(context, operation)


def begin(context: Context, operation: Operation) -> Response:
    """Keep an operation in the session, and show its first page."""
    operations = context.session.operations
    operations[operation.id] = operation
    if len(operations) > _MAX_OPERATIONS:
        del operations[next(iter(operations))]
    return context.render(operation.template, operation=operation)


async def advance(context: Context) -> Response:
    operation: Operation | None = context.session.operations.get(context.param("id"))
    if operation is None:
        raise HTTPException(
            404, "This operation has expired. Start it again to process the remaining items."
        )
    await operation.advance(
        context.admin, confirmed=context.param("confirmed") == operation.question_id
    )
    return context.render(operation.template, operation=operation)
