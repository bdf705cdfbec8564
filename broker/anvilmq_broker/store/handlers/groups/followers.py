"""Finds additional jobs to start from groups whose concurrency is above 1.

Only a group's next job, its head, is in the ready queue. The jobs behind it are its followers.
Loading them together saves a claim from repeating its statements for each one.
"""

from itertools import takewhile, zip_longest

from anvilmq_broker.domain.queues.groups import Group
from anvilmq_broker.store import sql
from anvilmq_broker.store.cache import Queue
from anvilmq_broker.store.rows import group_rows, job_rows
from anvilmq_broker.store.sql import DeliveryRow
from anvilmq_broker.store.transaction import Transaction


def find(tx: Transaction, queue: Queue, heads: list[DeliveryRow], limit: int) -> list[DeliveryRow]:
    """Return up to `limit` followers, taking one from each group in turn.

    `heads` must contain every due job of the queue's most urgent priority. Otherwise a follower
    could start ahead of a job that should run first.
    """
    groups = group_rows.load(
        tx.db, queue.id, tx.controls(queue).settings, [h.group_id for h in heads if h.group_id]
    )
    spare = {group.group_id: count for group in groups if (count := _spare(group, tx.now_ms)) > 0}
    if not spare:
        return []
    even_share = (limit + len(spare) - 1) // len(spare)  # The division rounds up.
    rows_per_group = min(max(spare.values()), even_share)
    rows = sql.claim_followers(tx.db, list(spare), queue.id, rows_per_group)
    by_group: dict[str | None, list[DeliveryRow]] = {head.group_id: [] for head in heads}
    for row in sorted(rows, key=lambda row: (row.order_key, row.number)):
        by_group[row.group_id].append(row)
    for group in groups:
        candidates = by_group[group.group_id][: spare.get(group.group_id, 0)]
        by_group[group.group_id] = _startable(group, candidates, heads[0].priority, tx.now_ms)
    turns = zip_longest(*by_group.values())
    interleaved = [row for turn in turns for row in turn if row is not None]
    followers = interleaved[:limit]
    if followers:
        # A job that was queued while its group's concurrency was 1 has the `solo` flag. A unique
        # index allows only one active solo job per group, so clear the flag.
        sql.clear_solo(tx.db, [row.number for row in followers])
    return followers


def _spare(group: Group, now_ms: int) -> int:
    """Return how many followers a group may start, after its head has taken one place."""
    if group.queued != group.head:
        return 0  # A suspended job resumes first, and the head is queued after that.
    return min(group.allowance(now_ms), group.free_places) - 1


def _startable(
    group: Group, rows: list[DeliveryRow], priority: int, now_ms: int
) -> list[DeliveryRow]:
    def can_start(row: DeliveryRow) -> bool:
        is_due = group.due_at(row.run_at, row.order_key or 0) <= now_ms
        return row.priority == priority and is_due and not job_rows.has_expired(row, now_ms)

    return list(takewhile(can_start, rows))
