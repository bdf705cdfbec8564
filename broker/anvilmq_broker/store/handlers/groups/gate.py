"""Keeps each unblocked group's next job (its head) in the ready queue, and other grouped jobs out
(rule 3.6).

Command handlers only record which groups they changed. `refresh` then recomputes the state of those
groups from their jobs, with a fixed number of statements per queue. Because the state is
recomputed, a crash or a deleted job cannot leave a group locked.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from itertools import islice
from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain import events
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.queues import QueueSettings
from anvilmq_broker.domain.queues.groups import Group, GroupState, QueueEntry, has_lost_its_turn
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import protocol, sql
from anvilmq_broker.store.cache import Queue
from anvilmq_broker.store.deferred_work import RecomputeGroups
from anvilmq_broker.store.ready_queue import NEVER, UNKNOWN
from anvilmq_broker.store.rows import group_rows
from anvilmq_broker.store.schema import count_key
from anvilmq_broker.store.sql import DeliveryRow
from anvilmq_broker.store.transaction import Transaction

_PAGE_SIZE: Final = 1_000
_HELD_UNTIL_MS: Final = 1 << 47
"""A ready time in the distant future. The task that holds a group recomputes it."""


def refresh(tx: Transaction) -> None:
    """Recompute the state and next job of each changed group. Write buffered rows first."""
    touched, tx.staged.touched_groups = tx.staged.touched_groups, {}
    for queue_id, changes in touched.items():
        queue = tx.get_or_create_queue(tx.queue_name(queue_id))
        for group_id in _delete_finished(tx, queue, changes):
            del changes[group_id]
        if changes:
            _recompute(tx, queue, changes, {})


def take_effects(tx: Transaction) -> list[protocol.Effect]:
    """Return the effects that tell the dispatcher of grouped jobs queued since the last call."""
    queued, tx.staged.queued_heads = tx.staged.queued_heads, {}
    return [protocol.Queued(queue, at_ms) for queue, at_ms in queued.items()]


def record_starts(tx: Transaction, queue: Queue, group_ids: Sequence[str]) -> bool:
    """Recompute the group of each job that just started. Return whether any queued its next job."""
    # Taking sequence numbers from the job counter lets groups and ungrouped jobs alternate within
    # one millisecond.
    sequences = dict(zip(group_ids, tx.skip_numbers(len(group_ids)), strict=True))
    for group_id in _serve_serial(tx, queue, sequences):
        del sequences[group_id]
    if not sequences:
        return False
    counts = Counter(group_ids)
    starts = {group_id: (counts[group_id], seq) for group_id, seq in sequences.items()}
    return _recompute(tx, queue, dict.fromkeys(starts, 0), starts)


def refund_starts(tx: Transaction, queue: Queue, jobs: Sequence[Job]) -> None:
    """Give each job's latest start back to its group's rate limit."""
    refresh(tx)
    group_ids = sorted({job.group_id for job in jobs})
    groups = {
        group.group_id: group
        for group in group_rows.load(tx.db, queue.id, tx.controls(queue).settings, group_ids)
    }
    for job in jobs:
        groups[job.group_id].refund_start(job.started_at_ms)
    _update(tx, queue, groups.values())


def record_failures(tx: Transaction, unsuccessful: Sequence[Job]) -> None:
    """Note the grouped jobs that have failed or been cancelled, and halt groups where required."""
    oldest: dict[tuple[int, str], int] = {}
    for job in filter(has_lost_its_turn, unsuccessful):
        key = (tx.get_or_create_queue(job.queue).id, job.group_id)
        oldest[key] = min(job.number, oldest.get(key, job.number))
    if oldest:
        rows = [(*key, number) for key, number in oldest.items()]
        sql.note_group_failures(tx.db, rows, tx.now_ms)
    if failed := [job for job in unsuccessful if job.state is State.FAILED]:
        _halt(tx, failed)


def _halt(tx: Transaction, failed: Sequence[Job]) -> None:
    """Halt the groups of permanently failed jobs, in queues configured to do so (rule 3.2)."""
    first: dict[tuple[int, str], Job] = {}
    for job in failed:
        first.setdefault((tx.get_or_create_queue(job.queue).id, job.group_id), job)
    rows = [(*key, job.number, job.created_ms) for key, job in first.items()]
    for key in sorted(sql.halt_groups(tx.db, rows, tx.now_ms)):
        job = first[key]
        tx.log.add_control(
            events.Kind.GROUP_HALTED, job.queue, job.group_id, (job.number, job.created_ms)
        )


def apply_settings(
    tx: Transaction, queue: Queue, before: QueueSettings, after: QueueSettings
) -> None:
    """Update the groups that a change to their queue's settings affects.

    The new settings must already be staged in `tx`.
    """
    rate_changed = after.group_rate_limit != before.group_rate_limit
    refresh(tx)
    affects_suspended = False
    if after.group_concurrency != before.group_concurrency:
        low, high = sorted((before.group_concurrency, after.group_concurrency))
        # Only a group that is full under one limit but not under the other can change its state.
        affected_groups = sql.groups_with_active_between(tx.db, queue.id, low, high)
        _recompute_pages(tx, queue, affected_groups)
        # Suspended jobs also take places, but may be too many for one transaction.
        affects_suspended = bool(sql.any_suspended_member(tx.db, queue.id))
    timing_changed = rate_changed or after.ordering_delay_ms != before.ordering_delay_ms
    if (timing_changed or affects_suspended) and tx.has_groups(queue.id):
        recompute_all(tx, queue)


def postpone_early_heads(tx: Transaction, queue: Queue, heads: Sequence[DeliveryRow]) -> int:
    """Requeue the jobs that were queued under a shorter ordering delay and are not due yet. Return
    their number.
    """
    if not (delay_ms := tx.controls(queue).settings.ordering_delay_ms):
        return 0
    early = [
        (head.group_id,)
        for head in heads
        if head.group_id and (head.order_key or 0) + delay_ms > tx.now_ms
    ]
    _recompute_pages(tx, queue, early)
    return len(early)


def delete_empty(tx: Transaction, queue: Queue, limit: int) -> bool:
    """Delete up to `limit` empty groups and their settings. Return whether more may remain."""
    refresh(tx)
    deleted = sql.delete_groups_of_queue(tx.db, queue.id, limit)
    for (state,), count in Counter(deleted).items():
        adjust_count(tx, queue, state, -count)
    return len(deleted) == limit


def recompute_page(tx: Transaction, task: RecomputeGroups) -> None:
    """Recompute one page of a queue's groups, and leave the rest to a later transaction."""
    refresh(tx)
    queue = tx.find_queue(task.queue)
    if queue is None:
        return
    rows = sql.groups_from(tx.db, queue.id, task.first_group, _PAGE_SIZE + 1)
    _recompute_pages(tx, queue, rows[:_PAGE_SIZE])
    if len(rows) > _PAGE_SIZE:
        next_group, _ = rows[-1]
        tx.staged.deferred = tx.staged.deferred.add(tx.db, replace(task, first_group=next_group))


def recompute_all(tx: Transaction, queue: Queue) -> None:
    """Start recomputing every group of a queue. This replaces any pass that is in progress."""
    for task_id, task in tx.staged.deferred.by_id.items():
        if isinstance(task, RecomputeGroups) and task.queue == queue.name:
            tx.staged.deferred, _ = tx.staged.deferred.take(tx.db, task_id)
    recompute_page(tx, RecomputeGroups(queue.name))


def is_serial(settings: QueueSettings) -> bool:
    """Return whether the queue's groups run one job at a time without a rate limit, unless they
    override that.
    """
    return settings.group_concurrency == 1 and not settings.group_rate_limit.max


def _serve_serial(tx: Transaction, queue: Queue, sequences: Mapping[str, int]) -> Iterable[str]:
    """Record the starts in groups that run one job at a time without a rate limit, and return those
    groups.

    Such a group cannot queue another job now, so it does not have to be loaded.
    """
    if not is_serial(tx.controls(queue).settings):
        return ()
    states = map(int, (GroupState.READY, GroupState.BUSY, GroupState.NO_BACKLOG))
    served = dict[str, int](sql.serve_serial_groups(tx.db, sequences, queue.id, tx.now_ms, *states))
    adjust_count(tx, queue, GroupState.READY, -len(served))
    for state, count in Counter(served.values()).items():
        adjust_count(tx, queue, state, count)
    return served


def _delete_finished(tx: Transaction, queue: Queue, changes: Mapping[str, int]) -> list[str]:
    """Delete and return the groups that have lost their only job and have nothing to remember,
    without loading them.
    """
    shrunk = [group_id for group_id, change in changes.items() if change == -1]
    if not shrunk or tx.controls(queue).settings.group_rate_limit.max:
        return []
    deleted = sql.delete_finished_groups(tx.db, shrunk, queue.id, int(GroupState.NO_BACKLOG))
    adjust_count(tx, queue, GroupState.NO_BACKLOG, -len(deleted))
    return [group_id for (group_id,) in deleted]


def adjust_count(tx: Transaction, queue: Queue, state: int, change: int) -> None:
    if change and state != GroupState.EMPTY:
        key = count_key(queue.id, state)
        tx.staged.group_counts[key] = tx.groups_in(key) + change


def _recompute_pages(
    tx: Transaction, queue: Queue, rows: Iterable[tuple[str] | tuple[str, int]]
) -> None:
    group_ids = (row[0] for row in rows)
    while page := dict.fromkeys(islice(group_ids, _PAGE_SIZE), 0):
        _recompute(tx, queue, page, {})


def _recompute(
    tx: Transaction, queue: Queue, changes: Mapping[str, int], starts: Mapping[str, tuple[int, int]]
) -> bool:
    """Update the groups, and return whether any of them queued its next job.

    Both mappings are keyed by group ID. `changes` holds the change in the group's number of
    unfinished jobs. `starts` holds the number of jobs that the group has just started, and the
    group's new position in the ready queue. It is empty if no jobs were started.
    """
    groups = group_rows.load(tx.db, queue.id, tx.controls(queue).settings, list(changes))
    for group in groups:
        group.members += changes[group.group_id]
        if starts:
            count, seq = starts[group.group_id]
            group.record_starts(count, tx.now_ms, seq)
    return _update(tx, queue, groups)


def _update(tx: Transaction, queue: Queue, groups: Iterable[Group]) -> bool:
    """Evaluate and save loaded groups, and return whether any of them queued its next job."""
    now, writes, held = tx.now_ms, _Writes(tx, queue), tx.staged.deferred.held_groups
    for group in groups:
        state, entry = group.evaluate(now)
        if held and entry and (queue.name, group.group_id) in held:
            number, _, ready_seq = entry
            state, entry = GroupState.DELAYED, (number, _HELD_UNTIL_MS, ready_seq)
        writes.place_head(group, entry)
        writes.save(group, state)
    writes.flush()
    return writes.earliest != NEVER


class _Writes:
    """Buffers the changes to one queue's groups."""

    def __init__(self, tx: Transaction, queue: Queue) -> None:
        self._tx = tx
        self._queue = queue
        self._dequeued: list[int] = []
        self._enqueued: list[tuple[int, int, int, int]] = []
        self._saved: list[sql.SaveGroupsInput] = []
        self._deleted: list[tuple[int, str]] = []
        self._count_changes = [0] * len(GroupState)
        self.earliest = NEVER

    def place_head(self, group: Group, entry: QueueEntry | None) -> None:
        if group.queued is not None:
            if entry == (group.queued, group.queued_at, group.queued_seq):
                return
            self._dequeued.append(group.queued)
        if entry is not None:
            number, ready_at, ready_seq = entry
            self._enqueued.append((number, ready_at, ready_seq, int(group.concurrency == 1)))
            self.earliest = min(self.earliest, ready_at)

    def save(self, group: Group, state: GroupState) -> None:
        self._count_changes[group.state] -= 1
        self._count_changes[state] += 1
        expires_at = group.expires_at() if state is GroupState.EMPTY else None
        if expires_at is not None and expires_at <= self._tx.now_ms:
            self._deleted.append((self._queue.id, group.group_id))
        else:
            starts = group.recent_starts
            rate_at, packed_starts = group_rows.pack_starts(starts) if starts else (0, None)
            self._saved.append(
                sql.SaveGroupsInput(
                    group_id=group.group_id,
                    members=group.members,
                    state=int(state),
                    served_at=group.served_at,
                    served_seq=group.served_seq,
                    rate_at=rate_at,
                    recent_starts=packed_starts,
                    expires_at=expires_at,
                )
            )

    def flush(self) -> None:
        tx, queue, staged = self._tx, self._queue, self._tx.staged
        if self._dequeued:
            sql.dequeue_heads(tx.db, self._dequeued)
            tx.set_next_ready_at(queue, UNKNOWN)
        if self._enqueued:
            sql.enqueue_heads(tx.db, self._enqueued)
            tx.mark_queued(queue, self.earliest)
            staged.queued_heads[queue.name] = min(
                self.earliest, staged.queued_heads.get(queue.name, NEVER)
            )
        if self._saved:
            sql.save_groups(tx.db, self._saved, queue.id)
        if self._deleted:
            sql.delete_groups(tx.db, self._deleted)
        for state, change in enumerate(self._count_changes):
            adjust_count(tx, queue, state, change)
