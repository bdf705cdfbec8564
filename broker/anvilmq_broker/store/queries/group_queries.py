"""Lists groups and explains what blocks them."""

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from itertools import accumulate, takewhile
from typing import Final, NamedTuple

from anvilmq_broker.domain import filters, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages import groups as messages
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.jobs import Wait
from anvilmq_broker.domain.messages.queues import GroupWait
from anvilmq_broker.domain.queues import groups as group_rules
from anvilmq_broker.domain.queues.groups import BLOCKED, Group, GroupState
from anvilmq_broker.domain.state import State, WaitReason
from anvilmq_broker.store import sql
from anvilmq_broker.store.cache import Cache
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.rows import group_rows, job_rows
from anvilmq_broker.store.schema import count_key, counter_of, queue_of

_MAX_CHECKED_WAITS: Final = 10_000
"""Number of jobs that `longest_waits` examines, shared between the queues. A job that is stuck
becomes one of the oldest.
"""
_CHECKED_MEMBERS: Final = 5
_HELD: Final = (int(GroupState.BUSY), int(GroupState.DELAYED))
_NO_JOB: Final = 0


class RelatedJobs(NamedTuple):
    """The jobs that explain a group's state.

    Attributes:
        head: The job that the group starts or resumes next.
        halted_by: The job whose failure has halted the group.
        active: The oldest active job. `worker_id` and `started_at_ms` describe its attempt.
    """

    head: JobRef | None
    halted_by: JobRef | None
    active: JobRef | None
    worker_id: str
    started_at_ms: int


def counts(cache: Cache) -> dict[tuple[str, GroupState], int]:
    """Return the number of groups per (queue, state)."""
    return {
        (cache.queue_names[queue_of(key)], GroupState(counter_of(key))): total
        for key, total in cache.group_counts.items()
        if queue_of(key) in cache.queue_names
    }


def totals(cache: Cache, queue_id: int) -> tuple[int, int, int]:
    """Return the number of groups in a queue, and how many of them are blocked and halted."""
    by_state = {
        state: cache.group_counts.get(count_key(queue_id, state), 0) for state in GroupState
    }
    return (
        sum(by_state.values()),
        sum(by_state[state] for state in BLOCKED),
        by_state[GroupState.HALTED],
    )


def longest_waits(
    cache: Cache, db: Database, names: Iterable[str], now_ms: int
) -> dict[str, GroupWait]:
    """Return the longest wait behind a group in each of these queues that has one."""
    queue_ids = [
        queue_id
        for queue_id in (cache.queues[name].id for name in names)
        if _held_groups(cache, queue_id)
    ]
    scopes = [
        (queue_id, int(state))
        for queue_id in queue_ids
        for state in (State.WAITING, State.DELAYED)
        if cache.jobs_in(count_key(queue_id, state))
    ]
    if not scopes:
        return {}
    rows = sql.group_waits(db, scopes, now_ms, max(_MAX_CHECKED_WAITS // len(scopes), 5), *_HELD)
    # Other jobs, such as those of a paused group, can fill that sample. So also read the groups of
    # as many queues as fit.
    costs = sorted(
        (totals(cache, one)[0] + _CHECKED_MEMBERS * _held_groups(cache, one), one)
        for one in queue_ids
    )
    if fitting := bisect_right(list(accumulate(cost for cost, _ in costs)), _MAX_CHECKED_WAITS):
        chosen = [queue_id for _, queue_id in costs[:fitting]]
        rows += sql.waits_of_groups(
            db, chosen, now_ms, _MAX_CHECKED_WAITS, _CHECKED_MEMBERS, *_HELD
        )
    waits: dict[str, GroupWait] = {}
    for row in rows:
        name = cache.queue_names[row.queue_id]
        age_ms = now_ms - group_rules.due_at(
            cache.queues[name].controls.settings, row.run_at, row.order_key
        )
        if name not in waits or age_ms > waits[name].age_ms:
            waits[name] = GroupWait(
                row.group_id, age_ms, JobRef(row.holder_id, row.holder_created_ms)
            )
    return waits


def _held_groups(cache: Cache, queue_id: int) -> int:
    return sum(cache.group_counts.get(count_key(queue_id, state), 0) for state in _HELD)


def get_group(
    cache: Cache, db: Database, query: messages.GetGroup, now_ms: int
) -> messages.GroupFound | Rejection:
    if (queue := cache.queues.get(query.queue)) is not None:
        (group,) = group_rows.load(db, queue.id, queue.controls.settings, [query.group_id])
        if group.state != GroupState.EMPTY:
            (record,) = to_records(db, queue.id, [group], now_ms)
            return messages.GroupFound(record)
    return rejections.group_not_found(query.queue, query.group_id)


def list_groups(
    cache: Cache, db: Database, query: messages.ListGroups, now_ms: int
) -> messages.GroupPage:
    queue = cache.queues.get(query.queue)
    if queue is None:
        return messages.GroupPage([], None)
    group_ids, cursor = _page(db, queue.id, query)
    groups = group_rows.load(db, queue.id, queue.controls.settings, group_ids) if group_ids else []
    if query.blocked_only:
        # A group that is stored as delayed may have become due since.
        groups = [group for group in groups if group.evaluate(now_ms)[0] in BLOCKED]
    groups.sort(key=lambda group: group.group_id)
    return messages.GroupPage(to_records(db, queue.id, groups, now_ms), cursor)


def _page(db: Database, queue_id: int, query: messages.ListGroups) -> tuple[list[str], str | None]:
    """Return the matching IDs and the ID at which the next page starts."""
    group_ids: list[str] = []
    first_id = query.after or query.prefix
    rows_per_read = max(query.limit + 1, 100)
    rows = group_rows.scan(db, queue_id, first_id, rows_per_read)
    # Rows are in ID order, so the IDs that have the prefix are consecutive.
    with_prefix = takewhile(lambda row: row[0].startswith(query.prefix), rows)
    for scanned, (group_id, state) in enumerate(with_prefix):
        if len(group_ids) == query.limit or scanned == filters.MAX_SCANNED_ROWS:
            return group_ids, group_id
        if query.halted_only and state != GroupState.HALTED:
            continue
        if query.blocked_only:
            if state in BLOCKED:
                group_ids.append(group_id)
        elif state != GroupState.EMPTY:
            group_ids.append(group_id)
    return group_ids, None


def to_records(
    db: Database, queue_id: int, groups: Sequence[Group], now_ms: int
) -> list[messages.GroupRecord]:
    related = load_related(db, queue_id, groups)
    return [_to_record(group, related[group.group_id], now_ms) for group in groups]


def _to_record(group: Group, related: RelatedJobs, now_ms: int) -> messages.GroupRecord:
    head, wait, age_ms = related.head, None, 0
    if head is not None and (member := group.next_member()) is not None:
        due_at = member.due_at
        wait = explain(group, related, head, due_at, now_ms) or Wait(
            WaitReason.NEXT, since_at_ms=due_at
        )
        age_ms = max(0, now_ms - due_at)
    return messages.GroupRecord(
        group_id=group.group_id,
        head=head,
        head_wait=wait,
        pending=group.members - group.active,
        active=group.active,
        head_age_ms=age_ms,
        paused=group.paused_at is not None,
        halted_by=related.halted_by,
        concurrency=group.concurrency,
        rate_limit=group.rate_limit,
    )


def explain(
    group: Group, related: RelatedJobs, member: JobRef, due_at: int, now_ms: int
) -> Wait | None:
    """Return why a job that is due at `due_at` is blocked by its group, or None if it is not
    blocked.
    """
    if due_at > now_ms:
        return Wait(WaitReason.DELAY, since_at_ms=member.created_ms, until_at_ms=due_at)
    state, _ = group.evaluate(now_ms)
    if state in (GroupState.PAUSED, GroupState.HALTED):
        since = group.halted_at or group.paused_at or 0
        return Wait(WaitReason.GROUP_PAUSED, related.halted_by, since_at_ms=since)
    if state is GroupState.BUSY:
        return Wait(WaitReason.GROUP_BUSY, related.active, related.worker_id, related.started_at_ms)
    if (first := group.next_member()) is not None and first.due_at > now_ms:
        return Wait(
            WaitReason.GROUP_BACKOFF, related.head, since_at_ms=due_at, until_at_ms=first.due_at
        )
    if (until := group.rate_limited_until()) > now_ms:
        return Wait(WaitReason.RATE_LIMITED, since_at_ms=due_at, until_at_ms=until, by_group=True)
    return None


def load_related(db: Database, queue_id: int, groups: Sequence[Group]) -> dict[str, RelatedJobs]:
    """Load the jobs that explain the states of these groups, by group ID."""
    if not groups:
        return {}
    next_numbers = {}
    for group in groups:
        member = group.next_member()
        next_numbers[group.group_id] = _NO_JOB if member is None else member.number
    halted = {group.group_id for group in groups if group.halted_at is not None}
    related = {}
    for row in sql.related_jobs_of_groups(db, next_numbers, queue_id):
        # The row keeps this job after the group has resumed.
        halted_by = job_rows.to_ref(row.halted_by, row.halted_by_created_ms)
        related[row.group_id] = RelatedJobs(
            head=job_rows.to_ref(row.next_id, row.next_created_ms),
            halted_by=halted_by if row.group_id in halted else None,
            active=job_rows.to_ref(row.active_id, row.active_created_ms),
            worker_id=row.worker_id or "",
            started_at_ms=row.started_at or 0,
        )
    return related
