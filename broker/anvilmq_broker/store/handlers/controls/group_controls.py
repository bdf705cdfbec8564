"""Pauses, resumes and limits individual groups (rule 3.5)."""

from collections.abc import Iterator
from contextlib import contextmanager

from anvilmq_broker.domain import confirmations, events
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages import groups as messages
from anvilmq_broker.domain.messages.common import Done, JobRef
from anvilmq_broker.domain.queues.groups import Group
from anvilmq_broker.store import sql
from anvilmq_broker.store.handlers.changes import pins
from anvilmq_broker.store.handlers.groups import gate
from anvilmq_broker.store.protocol import Applied
from anvilmq_broker.store.queries import group_queries
from anvilmq_broker.store.rows import group_rows
from anvilmq_broker.store.transaction import Transaction


def pause(tx: Transaction, command: messages.PauseGroup) -> Applied:
    """Pause a group. Its active jobs keep running."""
    with _edit(tx, command.queue, command.group_id) as group:
        if group.paused_at is None:
            group.paused_at = tx.now_ms
            tx.log.add_control(events.Kind.GROUP_PAUSED, command.queue, command.group_id)
    return Applied(Done(), [])


def resume(tx: Transaction, command: messages.ResumeGroup) -> Applied:
    """Resume a paused or halted group. Any other group is left unchanged."""
    if tx.find_queue(command.queue) is None:
        return Applied(Done(), [])
    with _edit(tx, command.queue, command.group_id) as group:
        halted_by = None
        if group.halted_at is not None:
            queue = tx.get_or_create_queue(command.queue)
            (row,) = sql.group_halted_by(tx.db, queue.id, command.group_id)
            halted_by = JobRef(*row)
        blocks = messages.Blocks(group.paused_at is not None, halted_by)
        if rejection := _check_confirmed(command, blocks):
            return Applied(rejection, [])
        if halted_by is not None:
            pins.unpin(tx, [halted_by.number])
        if blocks.paused or halted_by is not None:
            group.paused_at = group.halted_at = None
            tx.log.add_control(events.Kind.GROUP_RESUMED, command.queue, command.group_id)
    return Applied(Done(), [])


def _check_confirmed(command: messages.ResumeGroup, blocks: messages.Blocks) -> Rejection | None:
    if command.confirmed is None:
        return None
    if blocks.halted_by not in (None, command.confirmed.halted_by):
        return confirmations.changed(f"another job has halted group {command.group_id!r}")
    if blocks.paused and not command.confirmed.paused:
        return confirmations.changed(f"group {command.group_id!r} has been paused")
    return None


def update(tx: Transaction, command: messages.UpdateGroup) -> Applied:
    """Change a group's limits. Its recent starts count toward a new rate limit."""
    with _edit(tx, command.queue, command.group_id) as group:
        if command.concurrency is not None:
            group.own_concurrency = command.concurrency or None
        if (limit := command.rate_limit) is not None:
            group.rate_max, group.rate_window_ms = (
                (limit.max, limit.window_ms) if limit.max else (None, None)
            )
    (record,) = group_queries.to_records(
        tx.db, tx.get_or_create_queue(command.queue).id, [group], tx.now_ms
    )
    return Applied(messages.GroupFound(record), [])


def limit_for(tx: Transaction, command: messages.LimitGroup) -> Applied:
    """Stop a group's jobs from starting for a fixed time."""
    with _edit(tx, command.queue, command.group_id) as group:
        group.limited_until = tx.now_ms + command.duration_ms if command.duration_ms else None
    return Applied(messages.LimitedGroup(group.limited_until or 0), [])


@contextmanager
def _edit(tx: Transaction, queue_name: str, group_id: str) -> Iterator[Group]:
    queue = tx.get_or_create_queue(queue_name)
    gate.refresh(tx)
    (group,) = group_rows.load(tx.db, queue.id, tx.controls(queue).settings, [group_id])
    yield group
    sql.save_group_controls(
        tx.db,
        queue_id=queue.id,
        group_id=group_id,
        paused_at=group.paused_at,
        halted_at=group.halted_at,
        limited_until=group.limited_until,
        concurrency=group.own_concurrency,
        rate_max=group.rate_max,
        rate_window_ms=group.rate_window_ms,
    )
    tx.touch_group(queue.id, group_id)
