"""Collects a filter's error groups over all pages."""

import re
from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import Final

from anvilmq.admin import Admin
from anvilmq.rpc.paging import all_pages
from anvilmq_proto.v1.job_service_pb2 import ErrorGroup, JobFilter, ListJobsRequest

_SERVICE: Final = re.compile(r" @(?:job:.+|[\w*.:-]+)$")
_MAX_SERVICES: Final = 5


async def fetch_all(
    admin: Admin, job_filter: JobFilter, on_page: Callable[[int], object] = int
) -> list[ErrorGroup]:
    """Return the groups of all matching jobs, largest first.

    `on_page` receives the number of jobs in each page.
    """
    request = ListJobsRequest(filter=job_filter, group_errors=True, scan_limit=1_000)
    groups: list[ErrorGroup] = []
    async for page in all_pages(request, lambda: admin.list_jobs(request)):
        on_page(sum(map(size_of, page.error_groups)))
        groups = combine([*groups, *page.error_groups])
    return groups


def combine(parts: Iterable[ErrorGroup]) -> list[ErrorGroup]:
    """Merge the groups that have the same pattern, and return them largest first.

    A pattern can end with the service that failed, as in `timed out @api.example.com`. Groups that
    differ only in that suffix are merged into one group, `timed out`, in two cases. Either there
    are more than _MAX_SERVICES of them, as with a host per customer. Or a group `timed out` already
    exists, and filtering by its pattern would also select the jobs of the others.
    """
    by_error: dict[str, list[ErrorGroup]] = defaultdict(list)
    for group in parts:
        pattern_without_service = _SERVICE.sub("", group.pattern)
        by_error[pattern_without_service].append(group)
    for pattern_without_service, similar_groups in by_error.items():
        patterns = {group.pattern for group in similar_groups}
        has_group_without_service = pattern_without_service in patterns
        has_many_services = len(patterns) > _MAX_SERVICES
        for group in similar_groups:
            if has_group_without_service or has_many_services:
                group.pattern = pattern_without_service
    return merge(group for groups in by_error.values() for group in groups)


def merge(parts: Iterable[ErrorGroup]) -> list[ErrorGroup]:
    """Merge the groups that have exactly the same pattern, and return them largest first."""
    groups: dict[str, ErrorGroup] = {}
    for group in parts:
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
    later.messages[:] = sorted({*earlier.messages, *later.messages})[:10]
    return later
