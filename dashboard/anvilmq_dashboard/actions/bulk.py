"""Actions on everything that matches a filter.

An operation counts the matches, waits for confirmation and then applies the action. Each HTTP
request processes one page. The browser sends the next request, so it can show progress, and closing
the dialog stops the operation.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable
from typing import Any, Final, Protocol

from starlette.exceptions import HTTPException
from starlette.responses import Response

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq.tooling import run_times
from anvilmq.tooling.action_pages import ActionPages, ActionResult
from anvilmq_dashboard.actions import single
from anvilmq_dashboard.web import filters
from anvilmq_dashboard.web.context import Context
from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import queue_service_pb2 as queue_api
from anvilmq_proto.v1.flow_service_pb2 import RunTime

_MAX_OPERATIONS: Final = 16
_MAX_SHOWN_RUNS: Final = 50
_JOB_REQUESTS: Final[dict[str, Any]] = {
    "retry": job_api.RetryJobsRequest,
    "redrive": job_api.RedriveJobsRequest,
    "promote": job_api.PromoteJobsRequest,
    "cancel": job_api.CancelJobsRequest,
    "delete": job_api.DeleteJobsRequest,
}


class _PausePages:
    """Pauses or resumes queues or groups one page at a time, with the interface of ActionPages."""

    def __init__(self, context: Context, *, dry_run: bool) -> None:
        self._context = context
        self._dry_run = dry_run
        self._pause = context.choice("verb", {"pause": True, "resume": False})
        self._action = single.ACTIONS[f"{context.param('verb')}-{context.param('subject')}"]
        self._request = (
            filters.queues(context)
            if context.param("subject") == "queue"
            else filters.groups(context)
        )
        self.result = ActionResult()
        self.more = True

    async def send(self, admin: Admin) -> None:
        names, next_page = await self._list_targets(admin)
        for name in names:
            try:
                if not self._dry_run:
                    await self._action.run(self._context, name)
                self.result += ActionResult(changed=1)
            except errors.OwnedByCrd as error:
                self.result += ActionResult(skipped=1, skip_reasons={error.reason: error.message})
        self._request.page_token, self.more = next_page, bool(next_page)

    async def _list_targets(self, admin: Admin) -> tuple[list[str], str]:
        if isinstance(self._request, queue_api.ListQueuesRequest):
            queues = await admin.list_queues(self._request)
            names = [queue.queue for queue in queues.queues if queue.config.paused != self._pause]
            return [
                name for name in names if self._context.can("admin", name)
            ], queues.next_page_token
        groups = await admin.list_groups(self._request)
        names = [
            group.group_id
            for group in groups.groups
            if bool(group.paused or group.halted_by_job_id) != self._pause
        ]
        return names, groups.next_page_token


def _job_pages(context: Context, *, dry_run: bool) -> ActionPages:
    job_filter = filters.jobs(context)
    if job_filter.search:
        raise HTTPException(400, "Bulk actions do not support search. Filter by job name instead.")
    # Jobs that are added while the user reads the count must not be affected.
    job_filter.created_before_at_ms = context.info.now_at_ms + 1
    request = context.choice("verb", _JOB_REQUESTS)(
        filter=job_filter, all_queues=not job_filter.queue
    )
    if isinstance(request, job_api.CancelJobsRequest):
        request.reason = context.reason("Cancelled")
    if isinstance(request, job_api.RetryJobsRequest | job_api.RedriveJobsRequest):
        request.include_compensated = bool(context.param("include_compensated"))
        request.include_old = bool(context.param("include_old"))
        request.include_overtaken = bool(context.param("include_overtaken"))
    return ActionPages(request, dry_run=dry_run)


_Pages = ActionPages | _PausePages
_SUBJECTS: Final[dict[str, Callable[..., _Pages]]] = {
    "job": _job_pages,
    "queue": _PausePages,
    "group": _PausePages,
}


class Operation(Protocol):
    """Work that proceeds by one step for each request from the browser."""

    id: str
    template: str

    async def advance(self, admin: Admin, *, confirmed: bool) -> None: ...


class _Operation:
    template = "bulk.html"

    def __init__(self, context: Context) -> None:
        create_pages = context.choice("subject", _SUBJECTS)
        self.id = secrets.token_hex(16)
        self.verb, self.subject = context.param("verb"), context.param("subject")
        self.filters = filters.selected(context, self.subject)
        self.parameters = dict(context.request.query_params)
        self.counting = create_pages(context, dry_run=True)
        self.applying = create_pages(context, dry_run=False)
        self.confirmed = False
        self.error = ""
        self.halted_queues: list[str] = []
        self._lock = asyncio.Lock()

    async def advance(self, admin: Admin, *, confirmed: bool) -> None:
        async with self._lock:
            if self.counting.more:
                await self.counting.send(admin)
            elif confirmed and self.applying.more and not self.error:
                self.confirmed = True
                try:
                    await self.applying.send(admin)
                    if self.verb == "retry" and not self.applying.more:
                        self.halted_queues = await self._find_halted_queues(admin)
                except errors.CallError as error:
                    # The user needs the totals so far, which an error page would not show.
                    self.error = str(error)

    async def _find_halted_queues(self, admin: Admin) -> list[str]:
        """Return the selected queues in which a retried job may wait for its halted group."""
        name = self.filters.get("queue", "")
        request = queue_api.ListQueuesRequest(name_prefix=name, page_size=1_000)
        queues = (await admin.list_queues(request)).queues
        return [
            queue.queue
            for queue in queues
            if queue.halted_group_count and name in ("", queue.queue)
        ]

    @property
    def shown_runs(self) -> list[job_api.PlannedRun]:
        """The plans that the confirmation lists, starting with the runs that are skipped."""
        runs = sorted(self.counting.result.runs, key=lambda run: not run.skip_reason)
        return runs[:_MAX_SHOWN_RUNS]

    @staticmethod
    def time_of(run: job_api.PlannedRun) -> str:
        """Describe the time that a planned run is for."""
        return run_times.describe(RunTime(at_ms=run.run_time_ms, time_zone=run.time_zone))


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
    await operation.advance(context.admin, confirmed=bool(context.param("confirmed")))
    return context.render(operation.template, operation=operation)
