"""Finds the jobs that ended without a worker, such as those cancelled in the dashboard, so that
Celery learns of them.
"""

import logging
import threading
from collections.abc import Collection
from datetime import UTC, datetime, timedelta
from typing import Final

from anvilmq import errors
from anvilmq.app import Anvil
from anvilmq.contrib.celery import _messages
from anvilmq_proto.v1 import job_service_pb2 as jobs
from anvilmq_proto.v1 import types_pb2 as types

_log = logging.getLogger("anvilmq.celery")

REPORT_JOB: Final = "celery.report_ending"
"""A job that records one ending. Its idempotency key ensures that only one of the queue's workers
does so.
"""
_POLL_S: Final = 2.0
_LOOK_BACK: Final = timedelta(hours=23)
"""Less than the lifetime of an idempotency key."""


def watch(anvil: Anvil, queues: Collection[str], stopped: threading.Event) -> None:
    """Add a report job for each such ending until `stopped` is set."""
    start_ms = int((datetime.now(UTC) - _LOOK_BACK).timestamp() * 1_000)
    cursors: dict[str, tuple[int, frozenset[str]]] = {}
    last_problem = ""
    while not stopped.is_set():
        try:
            for queue in list(queues):  # Control commands can change them.
                cursors[queue] = _report(anvil, queue, *cursors.get(queue, (start_ms, frozenset())))
            last_problem = ""
        except errors.AnvilError as error:
            if type(error).__name__ != last_problem and not stopped.is_set():
                _log.warning("cancelled_tasks_not_reported: %s", error)
            last_problem = type(error).__name__
        stopped.wait(_POLL_S)


def _report(
    anvil: Anvil, queue: str, since_ms: int, seen: frozenset[str]
) -> tuple[int, frozenset[str]]:
    """Return the newest finish time and the jobs that have it, because more can finish in the same
    millisecond.
    """
    states = [types.JOB_STATE_FAILED, types.JOB_STATE_CANCELLED]
    selection = jobs.JobFilter(queue=queue, states=states, finished_after_at_ms=since_ms - 1)
    request = jobs.ListJobsRequest(
        filter=selection, by_finish_time=True, oldest_first=True, skip_total=True, page_size=1_000
    )
    reference = anvil.ref(
        queue, REPORT_JOB, retain_completed="0", receipt_ttl="24h", **_messages.POLICY
    )
    while True:
        page = anvil.client.call(jobs.ListJobsResponse, request).result()
        specs = [
            reference.spec(
                job.job_id, idempotency_key=f"{job.job_id}:{job.finished_at_ms}", lifo=True
            )
            for job in page.jobs
            # The worker has already reported the failures that it marked as final.
            if job.finish_reason != types.FINISH_REASON_NON_RETRYABLE and job.name != REPORT_JOB
            if job.job_id not in seen or job.finished_at_ms != since_ms
        ]
        if specs:
            anvil.add_bulk_sync(specs)
        if page.jobs:
            since_ms = page.jobs[-1].finished_at_ms
            seen = frozenset(job.job_id for job in page.jobs if job.finished_at_ms == since_ms)
        if not page.next_page_token:
            return since_ms, seen
        request.page_token = page.next_page_token
