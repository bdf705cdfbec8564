"""Sends a bulk action, such as retrying all failed jobs, page by page, and adds up the results."""

import copy
from collections.abc import Awaitable, Callable, Mapping, Sequence
from itertools import batched
from typing import Any, Final

import msgspec

from anvilmq.admin import Admin
from anvilmq_proto.v1 import job_service_pb2 as job
from anvilmq_proto.v1 import queue_service_pb2 as queue

FilterRequest = (
    job.RetryJobsRequest
    | job.RedriveJobsRequest
    | job.PromoteJobsRequest
    | job.CancelJobsRequest
    | job.DeleteJobsRequest
)
QueueRequest = queue.DrainQueueRequest | queue.CleanQueueRequest | queue.ObliterateQueueRequest
Request = FilterRequest | QueueRequest

_RPCS: Final[Mapping[type, tuple[Callable[[Admin, Any], Awaitable[Any]], str]]] = {
    job.RetryJobsRequest: (Admin.retry_jobs, "retried_count"),
    job.RedriveJobsRequest: (Admin.redrive_jobs, "redriven_count"),
    job.PromoteJobsRequest: (Admin.promote_jobs, "promoted_count"),
    job.CancelJobsRequest: (Admin.cancel_jobs, "cancelled_count"),
    job.DeleteJobsRequest: (Admin.delete_jobs, "deleted_count"),
    queue.DrainQueueRequest: (Admin.drain_queue, "removed_count"),
    queue.CleanQueueRequest: (Admin.clean_queue, "removed_count"),
    queue.ObliterateQueueRequest: (Admin.obliterate_queue, "removed_count"),
}
"""The method for each request type, and the response field that counts the changed jobs."""
_IDS_PER_CALL: Final = 1_000


class ActionResult(msgspec.Struct, frozen=True):
    """The outcome of an action on many jobs.

    Attributes:
        changed: The number of jobs that were changed, including deleted descendants. In a dry run,
            it is the number of matching jobs, or for a retry the number that it would reset.
        signalled: The number of active jobs whose workers were asked to stop.
        skipped: The number of matching jobs that were left unchanged.
        skip_reasons: An example message for each reason that caused a job to be skipped, such as
            "KEY_HELD".
        compensated: The IDs of the failed jobs that a retry or redrive skipped because of
            `skip_compensated`.
        handled: In a dry run of a retry or redrive, the IDs of the failed jobs that it would skip
            because their workflows have handled the failure.
        warnings: The broker's warnings about a retry or redrive, such as that a job runs outside a
            concurrency limit.
        runs: In a dry run of a retry, the selected runs of graphs, with the steps that would run.
        already_retried: In a redrive, how many of the changed dead letters were only deleted,
            because their jobs had already been retried.
        old_failures: How many of the jobs that a retry or redrive skipped have outlived the
            default retention. `include_old` includes them.
        overtaken: How many were skipped because a later job of their group may have run.
            `include_overtaken` includes them.
    """

    changed: int = 0
    signalled: int = 0
    skipped: int = 0
    skip_reasons: dict[str, str] = {}
    compensated: list[str] = []
    handled: list[str] = []
    warnings: list[str] = []
    runs: list[job.PlannedRun] = []
    already_retried: int = 0
    old_failures: int = 0
    overtaken: int = 0

    @property
    def processed(self) -> int:
        """The sum of the changed, signalled and skipped jobs."""
        return self.changed + self.signalled + self.skipped

    def __add__(self, later: ActionResult) -> ActionResult:
        return ActionResult(
            changed=self.changed + later.changed,
            signalled=self.signalled + later.signalled,
            skipped=self.skipped + later.skipped,
            skip_reasons=later.skip_reasons | self.skip_reasons,
            compensated=self.compensated + later.compensated,
            handled=self.handled + later.handled,
            warnings=list(dict.fromkeys(self.warnings + later.warnings)),
            runs=self.runs + later.runs,
            already_retried=self.already_retried + later.already_retried,
            old_failures=self.old_failures + later.old_failures,
            overtaken=self.overtaken + later.overtaken,
        )


class ActionPages:
    """One bulk action. Call `send` while `more` is true. `result` holds the totals so far.

    Args:
        job_ids: If set, only these of a filter's matches are affected. They are oldest first.
    """

    def __init__(
        self, request: Request, *, dry_run: bool = False, job_ids: Sequence[str] | None = None
    ) -> None:
        self._request = copy.deepcopy(request)
        self._request.dry_run = dry_run
        self._batches = batched(job_ids or (), _IDS_PER_CALL, strict=False)
        self.result = ActionResult()
        self.more = job_ids is None or self._select_next_batch()

    def _select_next_batch(self) -> bool:
        batch = next(self._batches, None)
        if batch is None:
            return False
        assert isinstance(self._request, FilterRequest)
        self._request.filter.job_ids[:] = batch
        self._request.page_token = ""
        return True

    async def send(self, admin: Admin) -> None:
        """Process the next page. A failed call is not retried, because its counts would be lost."""
        if not self.more:
            return
        call, count_field = _RPCS[type(self._request)]
        response = await call(admin, self._request)
        self._request.page_token = response.next_page_token
        self.more = response.more or self._select_next_batch()
        # Each type of response has only some of these fields.
        self.result += ActionResult(
            changed=getattr(response, count_field),
            signalled=getattr(response, "signalled_count", 0),
            skipped=getattr(response, "skipped_count", 0),
            skip_reasons=dict(getattr(response, "skip_reasons", {})),
            compensated=list(getattr(response, "compensated_job_ids", ())),
            handled=list(getattr(response, "handled_job_ids", ())),
            warnings=list(getattr(response, "warnings", ())),
            runs=list(getattr(response, "planned_runs", ())),
            already_retried=getattr(response, "already_retried_count", 0),
            old_failures=getattr(response, "old_failure_count", 0),
            overtaken=getattr(response, "overtaken_count", 0),
        )
