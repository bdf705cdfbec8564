"""Measures and purges a queue. A task that a rate limit has postponed is a delayed job, but Celery sees it as waiting."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Final

from anvilmq import errors
from anvilmq.app import Anvil
from anvilmq.contrib.celery import _messages
from anvilmq.queues import QueueInfo
from anvilmq_proto.v1 import job_service_pb2 as jobs

_MAX_PAGES: Final = 10


def length(anvil: Anvil, queue: str) -> int:
    """Count the waiting and postponed tasks. If there are too many to examine, every delayed job counts."""
    if (info := _find(anvil, queue)) is None:
        return 0
    count = info.counts["waiting"]
    with contextlib.suppress(errors.Unimplemented):
        for number, job_ids in enumerate(_postponed_pages(anvil, info)):
            if number == _MAX_PAGES:
                break
            count += len(job_ids)
        else:
            return count
    return info.counts["waiting"] + info.counts["delayed"]


def purge(anvil: Anvil, queue: str) -> int:
    """Delete the waiting and postponed tasks, and return their number.

    On Redis, workers hold the retries and the tasks with an `eta`, so these are deleted only if the
    queue has none.
    """
    if (info := _find(anvil, queue)) is None:
        return 0
    deleted = 0
    with contextlib.suppress(errors.Unimplemented):
        for job_ids in _postponed_pages(anvil, info) if info.workers else ():
            for start in range(0, len(job_ids), _messages.CONCURRENT_CALLS):
                requests = [
                    jobs.DeleteJobRequest(job_id=one)
                    for one in job_ids[start : start + _messages.CONCURRENT_CALLS]
                ]
                calls = [anvil.client.call(jobs.DeleteJobResponse, request) for request in requests]
                for call in calls:
                    # A worker has taken it.
                    with contextlib.suppress(errors.JobNotFound, errors.FailedPrecondition):
                        deleted += call.result().deleted_count
    delete = anvil.queue(queue).delete_jobs_sync
    return deleted + delete(states=["waiting"] if info.workers else ["waiting", "delayed"]).changed


def _find(anvil: Anvil, queue: str) -> QueueInfo | None:
    return next((info for info in anvil.queues_sync(prefix=queue) if info.name == queue), None)


def _postponed_pages(anvil: Anvil, info: QueueInfo) -> Iterator[list[str]]:
    """Yield the job IDs of the postponed tasks among each page of delayed jobs."""
    horizon_s = 2 * _messages.POSTPONE_S + info.counts["delayed"] / _messages.RETURNS_PER_S
    due_ms = anvil.client.clock.now_ms() + int(horizon_s * 1_000)
    selection = jobs.JobFilter(
        queue=info.name, states=["JOB_STATE_DELAYED"], due_before_at_ms=due_ms
    )
    request, has_more = (
        jobs.ListJobsRequest(filter=selection, page_size=1_000, skip_total=True),
        info.counts["delayed"] > 0,
    )
    while has_more:
        page = anvil.client.call(jobs.ListJobsResponse, request).result()
        # A release refunds its attempt.
        yield [job.job_id for job in page.jobs if job.starts > job.attempt]
        request.page_token, has_more = page.next_page_token, bool(page.next_page_token)
