"""The methods of a queue that retry, redrive, promote, cancel or delete many jobs."""

import logging
from collections.abc import Callable, Sequence
from typing import TypedDict, Unpack

from anvilmq import durations
from anvilmq._producer.client import Client
from anvilmq._producer.protocols import App
from anvilmq._transport.routines import blocking
from anvilmq.admin import Admin
from anvilmq.durations import Duration
from anvilmq.handles import State
from anvilmq.job_info import JobConditions, check_options, job_filter
from anvilmq.management.action_pages import ActionPages, ActionResult, FilterRequest, Request
from anvilmq_proto.v1.job_service_pb2 import (
    CancelJobsRequest,
    DeleteJobsRequest,
    PromoteJobsRequest,
    RedriveJobsRequest,
    RetryJobsRequest,
)
from anvilmq_proto.v1.queue_service_pb2 import (
    CleanQueueRequest,
    DrainQueueRequest,
    ObliterateQueueRequest,
)

__all__ = ["ActionOptions", "ActionResult", "BulkActions", "FilterOptions"]

_log = logging.getLogger("anvilmq.producer")


class ActionOptions(TypedDict, total=False):
    """Options that every bulk action accepts.

    Attributes:
        dry_run: Count the matching jobs without changing them. A retry also lists its `runs`.
        on_progress: Called with the totals so far, about once per 1,000 jobs.
    """

    dry_run: bool
    on_progress: Callable[[ActionResult], object]


class FilterOptions(ActionOptions, JobConditions, total=False):
    """The `JobConditions` that select the jobs, together with the `ActionOptions`."""


class BulkActions:
    """Actions that the broker applies to a queue's jobs in batches, oldest first.

    They require the `admin` scope.

    If a call fails, the batches before the failure stay applied. Call the method again to continue.
    """

    name: str
    _app: App

    async def retry_jobs(
        self,
        *,
        reset_attempts: bool = False,
        skip_compensated: bool = True,
        include_old: bool = False,
        include_overtaken: bool = False,
        **options: Unpack[FilterOptions],
    ) -> ActionResult:
        """Retry the matching jobs once each. `states` defaults to failed.

        Args:
            reset_attempts: Restore each job's full number of attempts instead of granting one more.
            skip_compensated: Skip the jobs whose durable handlers ran steps after the failure,
                which may have undone earlier steps. The result lists them in `compensated`.
            include_old: Also retry the jobs that have outlived the default retention of seven
                days. Otherwise, the result counts them in `old_failures`.
            include_overtaken: Also retry, oldest first, the jobs in whose group a later job may
                have run. Otherwise, the result counts them in `overtaken`.
            **options: See `FilterOptions`.
        """
        return await self._run_action(
            RetryJobsRequest(
                filter=job_filter(self.name, options),
                reset_attempts=reset_attempts,
                include_compensated=not skip_compensated,
                include_old=include_old,
                include_overtaken=include_overtaken,
            ),
            options,
        )

    retry_jobs_sync = blocking(retry_jobs)

    async def redrive_jobs(
        self,
        *,
        failed_in: str = "",
        skip_compensated: bool = True,
        include_old: bool = False,
        include_overtaken: bool = False,
        **options: Unpack[FilterOptions],
    ) -> ActionResult:
        """Send the matching dead letters back to the queues in which they failed.

        The jobs keep their original options.

        `states` defaults to waiting, delayed and failed.

        Args:
            failed_in: Send back only the jobs that failed in this queue.
            skip_compensated: Skip the jobs whose durable handlers ran steps after the failure,
                which may have undone earlier steps. Their dead letters are kept, and the result
                lists the failed jobs in `compensated`.
            include_old: Also send back the dead letters that themselves failed more than seven
                days ago, as in `retry_jobs`.
            include_overtaken: Also send back the jobs in whose group a later job may have run.
            **options: See `FilterOptions`.
        """
        request = RedriveJobsRequest(
            filter=job_filter(self.name, options),
            failed_in=failed_in,
            include_compensated=not skip_compensated,
            include_old=include_old,
            include_overtaken=include_overtaken,
        )
        return await self._run_action(request, options)

    redrive_jobs_sync = blocking(redrive_jobs)

    async def promote_jobs(
        self, *, include_sleeping: bool = False, **options: Unpack[FilterOptions]
    ) -> ActionResult:
        """Make the matching delayed jobs due now. `states` is ignored.

        Args:
            include_sleeping: Also end the sleeps of durable handlers.
            **options: See `FilterOptions`.
        """
        return await self._run_action(
            PromoteJobsRequest(
                filter=job_filter(self.name, options), include_sleeping=include_sleeping
            ),
            options,
        )

    promote_jobs_sync = blocking(promote_jobs)

    async def cancel_jobs(
        self, *, reason: str = "", force: bool = False, **options: Unpack[FilterOptions]
    ) -> ActionResult:
        """Cancel the matching jobs. `states` defaults to all unfinished states.

        Args:
            reason: A message of up to 1 KiB to store with each job.
            force: Skip or stop clean-up steps and the compensation of durable handlers.
            **options: See `FilterOptions`.
        """
        return await self._run_action(
            CancelJobsRequest(filter=job_filter(self.name, options), reason=reason, force=force),
            options,
        )

    cancel_jobs_sync = blocking(cancel_jobs)

    async def delete_jobs(
        self, *, force: bool = False, **options: Unpack[FilterOptions]
    ) -> ActionResult:
        """Delete the matching jobs and their descendants. `states` is required.

        Args:
            force: Also delete active jobs, and interrupt their handlers.
            **options: See `FilterOptions`.
        """
        return await self._run_action(
            DeleteJobsRequest(filter=job_filter(self.name, options), force=force), options
        )

    delete_jobs_sync = blocking(delete_jobs)

    async def drain(
        self, *, include_delayed: bool = False, **options: Unpack[ActionOptions]
    ) -> ActionResult:
        """Delete the waiting jobs that have never started.

        Args:
            include_delayed: Also delete delayed jobs that have never started.
            **options: See `ActionOptions`.

        Raises:
            QueueNotFound: The queue does not exist.
        """
        return await self._run_action(
            DrainQueueRequest(queue=self.name, include_delayed=include_delayed), options
        )

    drain_sync = blocking(drain)

    async def clean(
        self, *, states: Sequence[State], older_than: Duration, **options: Unpack[ActionOptions]
    ) -> ActionResult:
        """Delete jobs by state and age.

        Args:
            states: The states to delete. "active" is not allowed.
            older_than: Minimum age, such as "7d". The age of a finished job is measured from when
                it finished.
            **options: See `ActionOptions`.

        Raises:
            QueueNotFound: The queue does not exist.
        """
        request = CleanQueueRequest(
            queue=self.name,
            states=job_filter(self.name, {"states": states}).states,
            older_than_ms=durations.parse_ms(older_than),
        )
        return await self._run_action(request, options)

    clean_sync = blocking(clean)

    async def obliterate(
        self, *, confirm: str, force: bool = False, **options: Unpack[ActionOptions]
    ) -> ActionResult:
        """Delete the queue with its jobs, receipts, deduplication IDs, groups and settings.

        Schedulers are kept.

        Args:
            confirm: The queue's name.
            force: Also delete active jobs, and interrupt their handlers.
            **options: See `ActionOptions`.

        Raises:
            QueueNotFound: The queue does not exist.
            InvalidArgument: `confirm` is not the queue's name.
            FailedPrecondition: A job is active and `force` is not set.
            OwnedByCrd: A Kubernetes resource manages the queue.
        """
        return await self._run_action(
            ObliterateQueueRequest(queue=self.name, confirm=confirm, force=force), options
        )

    obliterate_sync = blocking(obliterate)

    async def _run_action(self, request: Request, options: ActionOptions) -> ActionResult:
        """Send one page at a time, so that `on_progress` runs in the caller's thread."""
        client = self._app.client
        check_options(
            options, FilterOptions if isinstance(request, FilterRequest) else ActionOptions
        )
        pages = ActionPages(request, dry_run=options.get("dry_run", False))
        while pages.more:
            await client.run(_send, pages)
            if on_progress := options.get("on_progress"):
                on_progress(pages.result)
        if not options.get("dry_run"):
            for warning in pages.result.warnings:
                _log.warning("retry_warning: %s", warning)
        return pages.result


async def _send(client: Client, pages: ActionPages) -> None:
    await pages.send(Admin(client.transport()))
