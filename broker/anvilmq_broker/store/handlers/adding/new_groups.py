"""Lets the first job of a new group start on an idle worker, without passing through the ready
queue.

While workers keep up, most groups are empty when their next job arrives.
"""

from collections import defaultdict

from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.queues.groups import GroupState
from anvilmq_broker.store import protocol, sql
from anvilmq_broker.store.cache import Queue
from anvilmq_broker.store.handlers.groups import gate
from anvilmq_broker.store.transaction import Transaction


class NewGroups:
    """The groups of one queue that do not exist yet, and those whose first job has started."""

    def __init__(self, tx: Transaction, queue: Queue, group_ids: set[str]) -> None:
        self._tx = tx
        self._queue = queue
        self._unstarted = group_ids
        self._started: list[str] = []

    def take_slot(self, group_id: str, take: protocol.TakeSlot) -> protocol.Slot | None:
        """Return a slot for a job, if it is the first of a new group and `take` offers one."""
        if group_id not in self._unstarted:
            return None
        slot = take(self._queue.name)
        if slot is None:
            # Later jobs must not overtake this one.
            self._unstarted.clear()
        else:
            self._unstarted.remove(group_id)
            self._started.append(group_id)
        return slot

    def flush(self) -> None:
        """Write the groups that have started. Call this after the last add."""
        if not self._started:
            return
        tx, queue, count = self._tx, self._queue, len(self._started)
        # These numbers put each group behind the groups that were added with it and are still
        # waiting (rule 3.4).
        sequences = dict(zip(self._started, tx.skip_numbers(count), strict=True))
        sql.insert_served_groups(tx.db, sequences, queue.id, tx.now_ms, int(GroupState.NO_BACKLOG))
        gate.adjust_count(tx, queue, GroupState.NO_BACKLOG, count)


def find(tx: Transaction, batches: list[AddJobs]) -> dict[str, NewGroups]:
    """Find the new groups of each queue that gets only grouped jobs, all in order of arrival."""
    if not any(batch.jobs and batch.jobs[0].group_id for batch in batches):
        return {}
    by_queue: defaultdict[str, set[str]] = defaultdict(set)
    excluded: set[str] = set()
    for batch in batches:
        for new in batch.jobs:
            if new.group_id and new.order_key is None:
                by_queue[new.queue].add(new.group_id)
            else:
                excluded.add(new.queue)
    return {
        name: groups
        for name, group_ids in by_queue.items()
        if name not in excluded and (groups := _find_in_queue(tx, name, group_ids))
    }


def _find_in_queue(tx: Transaction, name: str, group_ids: set[str]) -> NewGroups | None:
    """Select the new groups among `group_ids`. Return None if a limit applies or another job could
    go first.
    """
    queue = tx.find_queue(name)
    if queue is None or tx.size_limit(name) or not tx.can_start_directly(queue):
        return None
    settings = tx.controls(queue).settings
    if settings.ordering_delay_ms or not gate.is_serial(settings):
        return None
    is_busy = dict[str, int](sql.existing_groups(tx.db, sorted(group_ids), queue.id))
    return NewGroups(tx, queue, group_ids - is_busy.keys()) if all(is_busy.values()) else None
