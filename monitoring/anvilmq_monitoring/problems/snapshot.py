"""Reads the state from which a broker's problems follow.

That takes five calls, and one more for each further thousand queues, schedulers or approvals.
"""

import asyncio
import itertools
from collections.abc import Awaitable, Callable
from typing import Any, Final

import msgspec

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq.rpc.paging import all_pages
from anvilmq_common.jobs import RECENT_FAILURE_MS
from anvilmq_proto.v1 import queue_service_pb2 as queue_api
from anvilmq_proto.v1 import system_service_pb2 as system_api
from anvilmq_proto.v1.flow_service_pb2 import Approval, ListApprovalsRequest
from anvilmq_proto.v1.scheduler_service_pb2 import ListSchedulersRequest, Scheduler
from anvilmq_proto.v1.types_pb2 import Job

PAGE_SIZE: Final = 1_000
_QUEUES_PER_DETAILS_CALL: Final = 20


class Snapshot(msgspec.Struct, frozen=True):
    """A broker's state, as far as the caller's token can read it.

    Attributes:
        storage: None if the token is not authorized for every queue.
        schedulers: Only those that the broker does not consider healthy.
        truncated: The lists that have further pages, such as "queues".
    """

    info: system_api.GetServerInfoResponse
    storage: system_api.GetStorageInfoResponse | None
    queues: list[queue_api.Queue]
    schedulers: list[Scheduler]
    approvals: list[Approval]
    truncated: tuple[str, ...] = ()


async def read(
    admin: Admin,
    info: system_api.GetServerInfoResponse | None = None,
    *,
    first_pages_only: bool = False,
) -> Snapshot:
    """Read a broker's state.

    Args:
        admin: The connection to the broker.
        info: The broker's description, if the caller has just fetched it.
        first_pages_only: Whether to stop after `PAGE_SIZE` queues, schedulers and approvals.

    Raises:
        CallError: The broker cannot be reached, or refuses the token.
    """
    if info is None:
        info = await admin.get_server_info(system_api.GetServerInfoRequest())

    async def fetch[P](call: Callable[[Any], Awaitable[P]], request: Any) -> list[P]:
        request.page_size = PAGE_SIZE
        if first_pages_only:
            return [await call(request)]
        return [page async for page in all_pages(request, lambda: call(request))]  # type: ignore[type-var]

    queue_request = queue_api.ListQueuesRequest(count_due_as_waiting=True, include_failures=True)
    queue_pages, scheduler_pages, approval_pages, storage = await asyncio.gather(
        fetch(admin.list_queues, queue_request),
        fetch(admin.list_schedulers, ListSchedulersRequest(omit_healthy=True)),
        fetch(admin.list_approvals, ListApprovalsRequest()),
        read_storage(admin),
    )
    queues = [queue for page in queue_pages for queue in page.queues]
    await _complete_failures(admin, queues, info.now_at_ms)
    next_page_tokens = {
        "queues": queue_pages[-1].next_page_token,
        "schedulers": scheduler_pages[-1].next_page_token,
        "approvals": approval_pages[-1].next_page_token,
    }
    return Snapshot(
        info,
        storage,
        queues,
        [scheduler for page in scheduler_pages for scheduler in page.schedulers],
        [approval for page in approval_pages for approval in page.approvals],
        truncated=tuple(name for name, token in next_page_tokens.items() if token),
    )


async def _complete_failures(admin: Admin, queues: list[queue_api.Queue], now_ms: int) -> None:
    """Set `recent_failures` where the broker has left it out, as version 0.11 does."""
    incomplete = [
        queue for queue in queues if queue.counts.failed and not queue.HasField("recent_failures")
    ]
    for batch in itertools.batched(incomplete, _QUEUES_PER_DETAILS_CALL, strict=False):
        request = queue_api.GetQueueDetailsRequest(queues=[queue.queue for queue in batch])
        details = await admin.get_queue_details(request)
        for queue in batch:
            note_latest_failure(queue, details.failures[queue.queue].latest_failure, now_ms)


def note_latest_failure(queue: queue_api.Queue, job: Job, now_ms: int) -> None:
    """Set a queue's `recent_failures`, given only the job that failed last."""
    if now_ms - job.finished_at_ms < RECENT_FAILURE_MS:
        queue.recent_failures.sources.add(
            scheduler=job.scheduler, first_at_ms=job.finished_at_ms, last_at_ms=job.finished_at_ms
        )


async def read_storage(admin: Admin) -> system_api.GetStorageInfoResponse | None:
    """Return the state of a broker's disk and backups, or None if the token may not read it."""
    try:
        return await admin.get_storage_info(system_api.GetStorageInfoRequest(skip_counts=True))
    except errors.PermissionDenied:
        return None
