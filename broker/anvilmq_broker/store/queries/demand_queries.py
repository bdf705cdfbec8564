"""Counts the jobs that need a worker.

The stored count of waiting jobs cannot be used. It includes jobs that their group blocks, and it
omits delayed jobs that have become due.
"""

from itertools import takewhile
from typing import Final

from anvilmq_broker.domain.messages.demand import Demand, GetDemand
from anvilmq_broker.domain.queues import throttling
from anvilmq_broker.domain.queues.groups import Group, GroupState
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import ready_queue, sql
from anvilmq_broker.store.cache import Cache, Queue
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.rows import group_rows
from anvilmq_broker.store.schema import count_key

MAX_RUNNABLE: Final = 10_000
"""Counting stops at this number, so that the cost does not grow with the backlog."""
_CONCURRENT_GROUPS: Final = {
    "priority": sql.due_concurrent_groups_by_priority,
    "region": sql.due_concurrent_groups_by_region,
}


def get_demand(cache: Cache, db: Database, query: GetDemand, now_ms: int) -> Demand:
    queue = cache.queues.get(query.queue)
    if queue is None:
        return Demand()
    active = cache.jobs_in(count_key(queue.id, State.ACTIVE))
    if throttling.is_blocked(queue.controls, active) or queue.controls.limited_until_ms > now_ms:
        return Demand(0, active)
    # A worker that keeps up with a rate limit leaves the bucket empty. Count one job, so that it is
    # not scaled away.
    limit = max(1, throttling.allowance(queue.controls, active, MAX_RUNNABLE, now_ms))
    return Demand(_count_runnable(cache, db, queue, limit, now_ms), active)


def _count_runnable(cache: Cache, db: Database, queue: Queue, limit: int, now_ms: int) -> int:
    settings = queue.controls.settings
    has_groups = any(cache.group_counts.get(count_key(queue.id, state)) for state in GroupState)
    buckets = list(ready_queue.count_due(db, queue.id, now_ms, limit))
    remaining = limit - sum(due.jobs for due in buckets)
    # Only a group's head is in the ready queue, but its concurrency may allow more members to
    # start.
    for level, bucket, _ in buckets if has_groups else ():
        if not remaining:
            break
        rows = _CONCURRENT_GROUPS[level](
            db,
            queue.id,
            bucket,
            now_ms,
            settings.group_concurrency,
            remaining,
        )
        for group in (
            group_rows.load(db, queue.id, settings, [group_id for (group_id,) in rows])
            if rows
            else ()
        ):
            remaining -= _count_behind_head(db, queue.id, group, remaining, now_ms)
    return limit - remaining


def _count_behind_head(db: Database, queue_id: int, group: Group, limit: int, now_ms: int) -> int:
    """Count the jobs that a group can start besides the one that is in the ready queue."""
    allowed = min(limit + 1, group.allowance(now_ms))
    if allowed <= 1:
        return 0
    runnable = 0
    if group.suspended:
        runnable = sql.woken_members(db, queue_id, group.group_id, now_ms, allowed)
    if (places := min(allowed - runnable, group.free_places)) > 0:
        members = sql.first_members(db, queue_id, group.group_id, places)
        due = takewhile(lambda member: group.due_at(*member) <= now_ms, members)
        runnable += sum(1 for _ in due)
    return max(0, runnable - 1)
