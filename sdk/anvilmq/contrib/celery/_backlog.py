"""Measures and purges a queue.

A task is postponed when a worker returns it to the broker because of its rate limit. The broker
stores it as a delayed job, but Celery expects it to count as waiting.
"""

import contextlib
from collections.abc import Iterator
from itertools import batched
from typing import Final

from anvilmq import errors
from anvilmq.app import Anvil
from anvilmq.contrib.celery import _messages
from anvilmq.queues import QueueInfo
from anvilmq_proto.v1 import job_service_pb2 as jobs

_MAX_PAGES: Final = 10


def length(anvil: Anvil, queue: str) -> int:
    """Count the waiting and postponed tasks. If there are too many to examine, every delayed job
    counts.
    """
    if (info := _find(anvil, queue)) is None:
        return 0
    count = info.counts["waiting"]
    for number, job_ids in enumerate(_postponed_pages(anvil, info)):
        if number == _MAX_PAGES:
            return info.counts["waiting"] + info.counts["delayed"]
        count += len(job_ids)
    return count


def purge(anvil: Anvil, queue: str) -> int:
    """Delete the waiting and postponed tasks, and return their number.

    Retries and tasks with an `eta` are deleted too, but only if the queue has no workers. This
    matches Celery on Redis, where workers hold such tasks in memory, out of a purge's reach.
    """
    info = _find(anvil, queue)
    if info is None:
        return 0
    if not info.workers:
        return anvil.queue(queue).delete_jobs_sync(states=["waiting", "delayed"]).changed
    postponed_count = _delete_postponed(anvil, info)
    waiting_count = anvil.queue(queue).delete_jobs_sync(states=["waiting"]).changed
    return postponed_count + waiting_count


def _delete_postponed(anvil: Anvil, info: QueueInfo) -> int:
    """Delete a queue's postponed tasks, in batches of concurrent calls, and return their number."""
    deleted = 0
    for job_ids in _postponed_pages(anvil, info):
        for batch in batched(job_ids, _messages.CONCURRENT_CALLS, strict=False):
            requests = [jobs.DeleteJobRequest(job_id=job_id) for job_id in batch]
            calls = [anvil.client.call(jobs.DeleteJobResponse, request) for request in requests]
            for call in calls:
                # A worker may have taken the job since it was listed.
                with contextlib.suppress(errors.JobNotFound, errors.FailedPrecondition):
                    deleted += call.result().deleted_count
    return deleted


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
