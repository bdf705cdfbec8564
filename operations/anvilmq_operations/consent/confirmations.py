"""Describes what a question shows, so that the CLI and the dashboard do no more than that.

A preview is reduced to a set of facts, each of which is a reason to hesitate: a target, a step that
will run, or a warning. An answer holds while every current fact is among those that were shown. A
fact that has gone therefore needs no new question, and neither does a job that the action leaves
alone.
"""

import copy
from typing import Final

from anvilmq import errors
from anvilmq._transport import versions
from anvilmq.admin import Admin
from anvilmq.management.action_pages import ActionPages, ActionResult, FilterRequest, Request
from anvilmq_operations.descriptions.flow_steps import RUNNING_STATES
from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import queue_service_pb2 as queue_api
from anvilmq_proto.v1 import scheduler_service_pb2 as scheduler_api
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoResponse

MAX_LISTED_JOBS: Final = 10_000
_PAGE_SIZE: Final = 1_000


class Targets:
    """The jobs that match a bulk request when a person is asked about it.

    Call `send` while `more` is true, and then count or change the jobs with `pages`.

    Finished jobs are selected by time, because a job that is retried finishes later. Nothing
    records when an unfinished job entered its state, so up to MAX_LISTED_JOBS of them are listed.

    Attributes:
        request: The request, without the jobs that are added or that finish from now on.
        job_ids: The listed jobs, or None if only `request` selects them.
        is_exact: False if an older job can still enter the selection by changing its state.
    """

    def __init__(self, request: Request, info: GetServerInfoResponse) -> None:
        self.request = copy.deepcopy(request)
        self.job_ids: list[str] | None = None
        self.is_exact = True
        self.more = False
        self._before_ms = info.now_at_ms + 1
        is_current = versions.is_current(info.version)
        if isinstance(self.request, queue_api.DrainQueueRequest | queue_api.CleanQueueRequest):
            self.request.before_at_ms = self._before_ms if is_current else 0
        if not isinstance(self.request, FilterRequest):
            return
        job_filter = self.request.filter
        job_filter.created_before_at_ms = self._earlier(job_filter.created_before_at_ms)
        if isinstance(self.request, job_api.PromoteJobsRequest):
            job_filter.states[:] = [types.JOB_STATE_DELAYED]
        if job_filter.states and set(job_filter.states).isdisjoint(RUNNING_STATES):
            job_filter.finished_before_at_ms = self._earlier(job_filter.finished_before_at_ms)
            return
        self._listing = job_api.ListJobsRequest(
            filter=job_filter,
            oldest_first=True,
            skip_total=True,
            view=types.JOB_VIEW_BASIC,
            page_size=_PAGE_SIZE,
        )
        self.job_ids = []
        self.more = True
        if not is_current:
            self._select_by_time()

    async def send(self, admin: Admin) -> None:
        """List the next page of jobs."""
        assert self.job_ids is not None
        try:
            page = await admin.list_jobs(self._listing)
        except errors.PermissionDenied:
            self._select_by_time()  # A token can be allowed to change jobs, but not to read them.
            return
        self.job_ids += [job.job_id for job in page.jobs]
        self._listing.page_token = page.next_page_token
        self.more = bool(page.next_page_token)
        if len(self.job_ids) > MAX_LISTED_JOBS:
            self._select_by_time()

    def pages(self, *, dry_run: bool) -> ActionPages:
        """Return the action on these jobs, or its dry run."""
        return ActionPages(self.request, dry_run=dry_run, job_ids=self.job_ids)

    def _select_by_time(self) -> None:
        assert isinstance(self.request, FilterRequest)
        job_filter = self.request.filter
        if list(job_filter.states) == [types.JOB_STATE_WAITING]:
            job_filter.due_before_at_ms = self._earlier(job_filter.due_before_at_ms)
        self.job_ids = None
        self.is_exact = False
        self.more = False

    def _earlier(self, bound_ms: int) -> int:
        return min(bound_ms or self._before_ms, self._before_ms)


def has_plans(request: Request) -> bool:
    """Return whether a bulk action's effect on the same jobs depends on other jobs."""
    return isinstance(request, job_api.RetryJobsRequest | job_api.RedriveJobsRequest)


def does_more(current: ActionResult, shown: ActionResult) -> bool:
    """Return whether a dry run of a bulk retry or redrive goes beyond an earlier one."""
    if current.changed - current.already_retried > shown.changed - shown.already_retried:
        return True
    return not _facts_of_plans(current) <= _facts_of_plans(shown)


def _facts_of_plans(result: ActionResult) -> set[str]:
    facts = set(result.warnings)
    for run in result.runs:
        if not run.skip_reason:
            facts.update(f"{run.flow_id} runs {step}" for step in run.steps)
    return facts


def facts_of_repair(plan: scheduler_api.RepairSchedulerResponse) -> frozenset[str]:
    """Return the ticks that a repair would run, with their steps and warnings."""
    if plan.existing:
        return frozenset()
    facts = {f"releases {tick.scheduler} at {tick.at_ms}" for tick in plan.released_ticks}
    listed_count = 0
    for planned in plan.ticks:
        if planned.action == scheduler_api.REPAIR_ACTION_NONE:
            continue
        tick = f"{_identify(planned.tick)} gets action {planned.action}"
        facts.add(tick)
        facts.update(f"{tick} for step {step}" for step in planned.steps)
        facts.update(f"{tick} although {note.text}" for note in planned.notes)
        listed_count += planned.tick.count
    return frozenset(facts | _facts_of_unlisted(plan.selected_count - listed_count))


def facts_of_marking(plan: scheduler_api.MarkTicksDoneResponse) -> frozenset[str]:
    """Return the ticks that would be marked as done, with their warnings."""
    facts = {f"{_identify(tick)} {tick.warning}" for tick in plan.ticks}
    listed_count = sum(tick.count for tick in plan.ticks)
    return frozenset(facts | _facts_of_unlisted(plan.marked_count - listed_count))


def _identify(tick: scheduler_api.Tick) -> str:
    return f"ticks {tick.at_ms} to {tick.last_at_ms}, which ended at {tick.finished_at_ms},"


def _facts_of_unlisted(count: int) -> set[str]:
    return {f"{count} more ticks"} if count > 0 else set()
