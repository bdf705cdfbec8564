"""Counts the ticks between a backup and its restore whose outcomes are still unknown."""

from collections.abc import AsyncIterator
from typing import Final

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq.rpc.paging import all_pages
from anvilmq_cli.admin.findings import Finding, list_names
from anvilmq_cli.calls.paging import fetch_all
from anvilmq_proto.v1.scheduler_service_pb2 import (
    TICK_OUTCOME_UNKNOWN,
    ListSchedulersRequest,
    ListTicksRequest,
)
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoResponse, RestoreOrigin

_SHOWN_MS: Final = 31 * 86_400_000
_PAGE_SIZE: Final = 50
"""The period has a single record until backfills split it, so a small page is usually enough."""


async def check_unknown_ticks(info: GetServerInfoResponse, admin: Admin) -> AsyncIterator[Finding]:
    """Name the schedules in which a recent restore has left unknown ticks."""
    origin = info.restore_origin
    if not info.HasField("restore_origin") or info.now_at_ms - origin.restored_at_ms > _SHOWN_MS:
        return
    request = ListSchedulersRequest()
    schedulers = await fetch_all(admin.list_schedulers, request, lambda page: page.schedulers)
    counts = [
        f"{scheduler.name} ({count:,})"
        for scheduler in schedulers
        if (count := await _count(admin, scheduler.name, origin))
    ]
    if counts:
        remedy = (
            "List them with `anvilmq schedule history NAME --outcome unknown`. Backfill those that "
            "did not run, and use `anvilmq schedule mark-done` for the others."
        )
        yield Finding(
            "ticks", "warning", f"unknown after the restore: {list_names(counts)}", remedy
        )


async def _count(admin: Admin, name: str, origin: RestoreOrigin) -> int:
    # The request has no start, which would cut off the ticks that were overdue at the backup.
    request = ListTicksRequest(name=name, to_at_ms=origin.restored_at_ms + 1, page_size=_PAGE_SIZE)
    count = 0
    try:
        async for page in all_pages(request, lambda: admin.list_ticks(request)):
            for tick in page.ticks:
                if tick.outcome == TICK_OUTCOME_UNKNOWN:
                    count += tick.count
                elif tick.last_at_ms < origin.backup_at_ms:
                    return count
    except errors.NotFound:
        return 0  # The scheduler has just been deleted.
    return count
