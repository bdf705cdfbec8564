"""Collects a filter's error groups over all pages."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import Final

from anvilmq.admin import Admin
from anvilmq.tooling.paging import all_pages
from anvilmq_proto.v1.job_service_pb2 import ErrorGroup, JobFilter, ListJobsRequest

_SERVICE: Final = re.compile(r" @(?:job:.+|[\w*.:-]+)$")
_MAX_SERVICES: Final = 5


async def fetch_all(
    admin: Admin, job_filter: JobFilter, on_page: Callable[[int], object] = int
) -> list[ErrorGroup]:
    """Return the groups of all matching jobs, largest first. `on_page` receives the number of jobs in each page."""
    request = ListJobsRequest(filter=job_filter, group_errors=True, scan_limit=1_000)
    groups: list[ErrorGroup] = []
    async for page in all_pages(request, lambda: admin.list_jobs(request)):
        on_page(sum(map(size_of, page.error_groups)))
        groups = combine([*groups, *page.error_groups])
    return groups


def combine(parts: Iterable[ErrorGroup]) -> list[ErrorGroup]:
    """Merge the groups that have the same pattern, and return them largest first.

    An error that affects many services, such as a host per customer, becomes one group without a
    service. That group's pattern matches every service as a filter, so it absorbs any others.
    """
    by_error: dict[str, list[ErrorGroup]] = defaultdict(list)
    for group in parts:
        by_error[_SERVICE.sub("", group.pattern)].append(group)
    groups: dict[str, ErrorGroup] = {}
    for general, similar in by_error.items():
        patterns = {group.pattern for group in similar}
        for group in similar:
            if general in patterns or len(patterns) > _MAX_SERVICES:
                group.pattern = general
            groups[group.pattern] = _merge(groups.get(group.pattern), group)
    return sorted(groups.values(), key=size_of, reverse=True)


def size_of(group: ErrorGroup) -> int:
    return group.failed_count + group.retrying_count


def _merge(first: ErrorGroup | None, second: ErrorGroup) -> ErrorGroup:
    if first is None:
        return second
    earlier, later = sorted((first, second), key=lambda group: group.last_at_ms)
    later.failed_count += earlier.failed_count
    later.retrying_count += earlier.retrying_count
    later.first_at_ms = min(later.first_at_ms, earlier.first_at_ms)
    later.queues[:] = sorted({*earlier.queues, *later.queues})[:10]
    later.names[:] = sorted({*earlier.names, *later.names})[:10]
    return later
