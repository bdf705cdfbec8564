"""Starts the first job of a new group on an idle worker, without passing it through the ready queue.

While workers keep up, most groups are empty when their next job arrives.
"""

from __future__ import annotations

from anvilmq_broker.domain.jobs import policies
from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.messages.attempts import Delivery
from anvilmq_broker.domain.queues.groups import GroupState
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import protocol
from anvilmq_broker.store.cache import Queue
from anvilmq_broker.store.db.protocol import Row
from anvilmq_broker.store.handlers.adding.inserts import BYTES_PER_JOB, Kind
from anvilmq_broker.store.handlers.groups import gate
from anvilmq_broker.store.transaction import Transaction


class NewGroups:
    """The groups of one queue that do not exist yet, and the jobs that have been started in them."""

    def __init__(self, tx: Transaction, queue: Queue, group_ids: set[str]) -> None:
        self._tx = tx
        self._queue = queue
        self._unstarted = group_ids
        self._rows: dict[str, Row] = {}

    @classmethod
    def find(cls, tx: Transaction, name: str, group_ids: set[str]) -> NewGroups | None:
        """Select the new groups among `group_ids`. Return None if a limit applies or another job could go first."""
        queue = tx.find_queue(name)
        if queue is None or tx.size_limit(name) or not tx.can_start_directly(queue):
            return None
        settings = tx.controls(queue).settings
        if settings.ordering_delay_ms or not gate.is_serial(settings):
            return None
        is_busy = dict[str, int](tx.db.run_each("existing_groups", sorted(group_ids), queue.id))
        return cls(tx, queue, group_ids - is_busy.keys()) if all(is_busy.values()) else None

    def start(self, kind: Kind, number: int, new: NewJob, take: protocol.TakeSlot) -> protocol.Started | None:
        """Start a job that has default options, if it is the first of its group and a worker session has a free slot."""
        if new.group_id not in self._unstarted:
            return None
        slot = take(new.queue)
        if slot is None or slot.claim_id:
            # Later jobs must not overtake this one.
            self._unstarted.clear()
            return None
        self._unstarted.remove(new.group_id)
        now, token, policy = self._tx.now_ms, self._tx.rng.token(), policies.DEFAULT
        self._rows[new.group_id] = (number, new.name, new.priority, token, slot.worker_id, new.group_id)
        kind.started_events.setdefault(slot.worker_id, []).extend((number, now, 1))
        running = self._tx.staged.started
        running[token] = (number, now, self._queue, new.name, 1, slot.worker_id, now, 0, "", new.group_id)
        delivery = Delivery(
            number, now, token, new.queue, new.name, new.data, new.content_type, 1, policy.max_attempts, policy.lease_ms,
            0, None, None, new.priority, group_id=new.group_id, order_key=now,
        )  # fmt: skip
        return protocol.Started(slot, delivery, 0, now)

    def flush(self) -> None:
        """Write the started jobs and their groups. Call this after the last add, and before payloads are written."""
        if not self._rows:
            return
        tx, queue, count = self._tx, self._queue, len(self._rows)
        tx.db.run_rows("insert_started_members", list(self._rows.values()), tx.now_ms, queue.id)
        # These numbers put each group behind the groups that were added with it and are still waiting (rule 3.4).
        sequences = dict(zip(self._rows, tx.skip_numbers(count), strict=True))
        tx.db.run_pairs("insert_served_groups", sequences, queue.id, tx.now_ms, int(GroupState.NO_BACKLOG))
        gate.adjust_count(tx, queue, GroupState.NO_BACKLOG, count)
        tx.count(queue.id, State.ACTIVE, count)
        tx.staged.bytes += BYTES_PER_JOB * count
