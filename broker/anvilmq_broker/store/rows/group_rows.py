"""Loads groups from their rows."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import msgspec

from anvilmq_broker.domain.messages.queues import QueueSettings
from anvilmq_broker.domain.queues.groups import Group, Member
from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database

_decode_starts: Final = msgspec.msgpack.Decoder(list[tuple[int, int]]).decode


def load(
    db: Database, queue_id: int, settings: QueueSettings, group_ids: Sequence[str]
) -> list[Group]:
    """Load groups together. A group that has no row gets default values."""
    groups = []
    with_suspended = {}
    for row in sql.get_groups(db, group_ids, queue_id):
        group = Group(
            settings,
            row.group_id,
            row.active,
            row.suspended,
            row.head,
            row.head_run_at,
            row.head_order_key,
            row.queued,
            row.queued_at,
            row.queued_seq,
            row.members or 0,
            row.state or 0,
            row.served_at or 0,
            row.served_seq or 0,
            row.paused_at,
            row.halted_at,
            row.limited_until,
            row.concurrency,
            row.rate_max,
            row.rate_window_ms,
            row.first_failed_at,
        )
        if row.recent_starts:
            assert row.rate_at is not None
            ages = _decode_starts(row.recent_starts)
            group.recent_starts = tuple((row.rate_at - age_ms, jobs) for age_ms, jobs in ages)
        if group.suspended:
            with_suspended[group.group_id] = group
        groups.append(group)
    if with_suspended:
        _load_resuming(db, queue_id, with_suspended)
    return groups


def _load_resuming(db: Database, queue_id: int, groups: Mapping[str, Group]) -> None:
    """Find the suspended job that each group resumes next. With one place, that is in order."""
    serial = [group_id for group_id, group in groups.items() if group.concurrency == 1]
    concurrent = [group_id for group_id, group in groups.items() if group.concurrency > 1]
    rows = []
    if serial:
        rows += sql.first_ordered_suspended_jobs(db, serial, queue_id)
    if concurrent:
        rows += sql.first_due_suspended_jobs(db, concurrent, queue_id)
    for group_id, number, run_at, order_key in rows:
        group = groups[group_id]
        group.resuming = Member(number, group.due_at(run_at, order_key))


def pack_starts(starts: Sequence[tuple[int, int]]) -> tuple[int, bytes]:
    """Return the columns `rate_at` and `recent_starts` for at least one recent start.

    The times are stored as ages at `rate_at`, so one statement can move them with the clock.
    """
    rate_at, _ = starts[-1]
    return rate_at, msgspec.msgpack.encode([(rate_at - at_ms, jobs) for at_ms, jobs in starts])


def scan(db: Database, queue_id: int, first: str, page: int) -> Iterator[tuple[str, int]]:
    """Yield the ID and stored state of a queue's groups in order, starting at `first`."""
    while True:
        rows = sql.groups_from(db, queue_id, first, page + 1)
        yield from rows[:page]
        if len(rows) <= page:
            return
        first, _ = rows[page]
