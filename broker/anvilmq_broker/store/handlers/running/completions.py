"""The fast path that completes many jobs with one statement."""

from typing import Final

from anvilmq_broker.domain import events
from anvilmq_broker.domain.flows import flow
from anvilmq_broker.domain.messages.attempts import Settle
from anvilmq_broker.domain.state import FinishReason, SettleOutcome, State
from anvilmq_broker.store import protocol, schema, sql
from anvilmq_broker.store.cache import Queue
from anvilmq_broker.store.handlers.changes import pins, saving
from anvilmq_broker.store.protocol import Effect
from anvilmq_broker.store.rows import template_results
from anvilmq_broker.store.transaction import Transaction
from anvilmq_common.jobs import BINARY

_COMPLETE: Final = int(SettleOutcome.COMPLETE)

_COMPLETED: Final = int(State.COMPLETED)


class Completions:
    """Collects completions that can be written together, ahead of the other settlements.

    If a batch settles the same job more than once, only the first settlement can be collected. The
    outcome is then the same as if all settlements were processed in order.
    """

    def __init__(self, tx: Transaction) -> None:
        self._tx = tx
        self._seen: set[int] = set()
        self._numbers: list[int] = []
        self._event_groups: dict[tuple[int, str, str], tuple[Queue, list[int]]] = {}
        self._results: list[tuple[int, str | None, bytes]] = []
        self._retained: list[tuple[int, str, str, int]] = []
        self._singletons: list[tuple[int, str, str, int]] = []
        self._nodes: list[int] = []
        self._has_deferred_items = False
        self.durable: list[int] = []
        """The completed jobs that have checkpoints, and may have unread input."""

    def take(self, command: Settle) -> tuple[bytearray, list[int], list[Effect]]:
        """Collect the settlements that can be completed in bulk, for `write` to store.

        Returns:
            Three values. The first has each item's new job state, or 0 if it was not collected.
            The second has the indexes of the uncollected items, which the caller must settle
            through the general path. The third has the effects.
        """
        staged = self._tx.staged
        started_earlier = self._tx.cache.running
        started_in_transaction = staged.started
        ended_tokens = staged.ended
        seen_jobs = self._seen
        event_groups = self._event_groups
        states = bytearray(len(command.items))
        deferred_indexes: list[int] = []
        completed_by_name: dict[tuple[str, str], list[tuple[int, int, str, int]]] = {}
        for index, item in enumerate(command.items):
            number = item.number
            token = item.token
            # Only the attempts that can be completed in bulk are cached, so others give None.
            running = started_in_transaction.get(token) or started_earlier.get(token)
            if (
                number in seen_jobs
                or item.outcome != _COMPLETE
                or running is None
                or token in ended_tokens
            ):
                # This is a job's second settlement, an outcome other than completion, or an
                # attempt that is not cached or has already ended.
                seen_jobs.add(number)
                deferred_indexes.append(index)
                self._has_deferred_items = True
                continue
            seen_jobs.add(number)
            created_ms = running.created_ms
            queue = running.queue
            name = running.name
            flags = running.flags
            if (
                running.number != number
                or created_ms != item.created_ms
                or (flags & schema.NODE and self._has_deferred_items)
            ):
                # Either the token belongs to another job, or this is a node of a flow and an
                # earlier settlement was not collected. The earlier settlement may terminate this
                # node or its parents, so this completion must not overtake it.
                deferred_indexes.append(index)
                self._has_deferred_items = True
                continue
            states[index] = _COMPLETED
            ended_tokens.add(token)
            self._numbers.append(number)
            if flags & schema.NODE:
                self._nodes.append(number)
            if flags & schema.DURABLE:
                self.durable.append(number)
            event_key = (queue.id, name, running.worker_id)
            event_group = event_groups.get(event_key)
            if event_group is None:
                event_group = event_groups[event_key] = (queue, [])
            _, jobs = event_group
            # The event log takes a flat list with three values per job.
            jobs += (
                number,
                created_ms,
                running.attempt,
            )
            completed = completed_by_name.get((queue.name, name))
            if completed is None:
                completed = completed_by_name[queue.name, name] = []
            completed.append((number, created_ms, token, running.started_at_ms))
            if running.group_id:
                # The group has one unfinished job fewer.
                self._tx.touch_group(queue.id, running.group_id, -1)
            if item.result or item.result_content_type == BINARY:
                self._results.append((number, item.result_content_type or None, item.result))
            if key := running.key:
                # Completion frees a singleton key, and starts the retention period of any other
                # idempotency key.
                receipt_rows = self._singletons if flags & schema.SINGLETON else self._retained
                receipt_rows.append((queue.id, name, key, number))
        return (
            states,
            deferred_indexes,
            [
                protocol.Completed(queue_name, name, jobs)
                for (queue_name, name), jobs in completed_by_name.items()
            ],
        )

    def write(self) -> list[Effect]:
        """Write the completions and return their effects on parent jobs."""
        if not self._numbers:
            return []
        tx, db = self._tx, self._tx.db
        sql.complete_jobs(db, self._numbers, tx.now_ms, expect=len(self._numbers))
        for (queue_id, name, worker_id), (queue, jobs) in self._event_groups.items():
            tx.log.add_run(
                events.Kind.COMPLETED, queue.name, name, State.COMPLETED, State.ACTIVE, jobs, worker_id,
                FinishReason.COMPLETED,
            )  # fmt: skip
            tx.count(queue_id, State.ACTIVE, -(len(jobs) // 3))
            tx.count(queue_id, State.COMPLETED, len(jobs) // 3)
        if self._results:
            sql.insert_results(db, self._results)
        if self._retained:
            sql.set_receipt_expiries(db, self._retained, tx.now_ms)
        if self._singletons:
            sql.free_receipts(db, self._singletons)
        return _release_parents(tx, self._nodes) if self._nodes else []


def _release_parents(tx: Transaction, numbers: list[int]) -> list[Effect]:
    """Reduce the pending counts of these completed jobs' parents, and return the effects.

    This also lets retention delete the completed jobs' children. If a completed job is the root of
    a template's run, the run's outcome is recorded on the template.
    """
    db = tx.db
    pins.unpin_children(tx, numbers)
    # Note the jobs whose end may free a concurrency slot, so that those slots are examined later.
    tx.staged.ended_watches |= tx.watched_by_run_slots(numbers)
    positions = {number: position for position, number in enumerate(numbers)}
    # By parent: how many of its children completed, and the last one's position in `numbers`.
    completed_counts: dict[int, int] = {}
    last_positions: dict[int, int] = {}
    # If a completed job is the root of a run, its state is recorded on the run's template. The loop
    # rules out the jobs that have a waiting parent. Some other non-roots may remain, which is
    # harmless because `template_results.record` ignores them.
    possible_roots = dict.fromkeys(numbers, _COMPLETED)
    for parent, child in sql.free_edges(db, numbers):
        possible_roots.pop(child, None)
        completed_counts[parent] = completed_counts.get(parent, 0) + 1
        last_positions[parent] = max(last_positions.get(parent, 0), positions[child])
    # `_count_down` updates most parents in one statement and removes them from `completed_counts`.
    # The loop below handles the others, such as a parent whose delay starts after its last child.
    effects = _count_down(tx, completed_counts) + template_results.record(
        db, possible_roots, tx.now_ms
    )
    released = []
    pending_counts: dict[int, int] = {}
    for parent_job in sorted(
        tx.load_many(list(completed_counts)), key=lambda job: last_positions[job.number]
    ):
        countdown = flow.dropped(parent_job, completed_counts[parent_job.number], tx.context)
        if countdown.change is not None:  # The parent has no more children to wait for.
            released.append(countdown.change)
        else:
            pending_counts[parent_job.number] = countdown.parent.pending
    if released:
        effects += saving.save_all(tx, released)
    if pending_counts:
        sql.set_pending(db, pending_counts)
    return effects


def _count_down(tx: Transaction, freed: dict[int, int]) -> list[Effect]:
    """Reduce the parents' counts of pending children with one statement.

    `freed` maps each parent to its number of newly completed children. Updated parents are removed
    from it, and the caller must handle the rest.
    """
    effects: list[Effect] = []
    now = tx.now_ms
    rows = sql.count_down(tx.db, freed, now) if freed else ()
    for row in rows:
        del freed[row.id]
        if row.state == State.WAITING:
            queue = tx.get_or_create_queue(tx.queue_name(row.queue_id))
            tx.log.add(
                events.Kind.CHILDREN_DONE,
                queue.name,
                row.name,
                row.state,
                State.WAITING_CHILDREN,
                row.id,
                row.created_ms,
                row.attempt,
            )
            tx.count(row.queue_id, State.WAITING_CHILDREN, -1)
            tx.count(row.queue_id, State.WAITING, 1)
            if row.group_id:
                tx.touch_group(row.queue_id, row.group_id)
            else:
                tx.mark_queued(queue, now)
                effects.append(protocol.Queued(queue.name, now))
    return effects
