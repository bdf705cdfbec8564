"""Saves job changes and propagates them to counts, events, receipts and parent jobs."""

from collections.abc import Sequence

from anvilmq_broker.domain.flows import flow
from anvilmq_broker.domain.flows.propagation import JobGraph
from anvilmq_broker.domain.jobs import lifecycle
from anvilmq_broker.domain.jobs.job import OWNER, Change, Job
from anvilmq_broker.domain.messages.attempts import Settlement
from anvilmq_broker.domain.messages.common import JobRef, LeaseRef
from anvilmq_broker.domain.messages.graphs import MAX_CLEANUP_STEPS
from anvilmq_broker.domain.queues import deduplication, retention
from anvilmq_broker.domain.state import AttemptOutcome, ChildFailure, State
from anvilmq_broker.store import protocol, schema, sql
from anvilmq_broker.store.cache import Queue
from anvilmq_broker.store.handlers.changes import (
    kept_runs,
    letters,
    pins,
    receipts,
    retention_counts,
)
from anvilmq_broker.store.handlers.groups import gate
from anvilmq_broker.store.handlers.ticks import tick_outcomes
from anvilmq_broker.store.protocol import Effect
from anvilmq_broker.store.ready_queue import UNKNOWN
from anvilmq_broker.store.rows import (
    graph_rows,
    job_rows,
    letter_rows,
    scheduler_results,
    template_results,
    template_uses,
)
from anvilmq_broker.store.transaction import Transaction
from anvilmq_common.jobs import BINARY


def save(tx: Transaction, change: Change) -> list[Effect]:
    """Save one change, propagate it through the job's flow, and return the effects."""
    changes = ChangeBuffer(tx, [change.before])
    changes.apply(change)
    return changes.write()


def save_all(tx: Transaction, changes: Sequence[Change], *, copied: bool = False) -> list[Effect]:
    """Save changes in bulk and return their effects. Unlike `save`, this does not update parents.

    `copied` means that the jobs were imported from another system. Their failures then halt no
    group, and add no dead letter.
    """
    # With keep-last deduplication, a new job that cannot replace the holder of its deduplication ID
    # waits for that holder to finish. The `successor` flag marks the waiting job. Keep it out of
    # the ready queue even if it was edited or promoted, and clear the flag if it has ended.
    changes = [
        deduplication.keep_as_successor(change) if change.job.successor else change
        for change in changes
    ]
    # A job can change several times. Its row goes straight from the first state to the last.
    earliest = {change.job.number: change.before for change in reversed(changes)}
    latest = {change.job.number: change.job for change in changes}
    save_without_events(tx, [(earliest[number], job) for number, job in latest.items()])
    finished = [change.job for change in changes if change.ended]
    receipts.end_receipts(tx, finished)
    repeated = tick_outcomes.record_changes(tx, changes)
    scheduler_results.record(tx.db, finished, repeated, tx.now_ms)
    kept_runs.keep_latest(tx, finished)
    note_finished_steps(tx, finished)
    _save_attempts(tx, changes)
    _save_results(tx, changes)
    effects: list[Effect] = []
    for change in changes:
        _update_derived_state(tx, change)
        effects += protocol.effects_of(change)
    # A finished root (level 1) ends a flow, whose outcome is recorded on its template if it has
    # one.
    root_states = {job.number: int(job.state) for job in finished if job.level == 1}
    failed = [job for job in finished if job.state is State.FAILED]
    effects += template_results.record(tx.db, root_states, tx.now_ms, failed)
    effects += retention_counts.check_jobs(tx, finished)
    if not copied:
        _react_to_failures(tx, finished)
    return effects


def _save_attempts(tx: Transaction, changes: Sequence[Change]) -> None:
    """Add ended attempts to their jobs' histories, and trim the histories that are too long.

    If a graph's step has finished because its handler no longer exists, this also makes the step
    required. The graph then fails even if the step was optional.
    """
    ends = [
        (change.job, change.attempt_end)
        for change in changes
        if change.attempt_end and _belongs_in_history(change)
    ]
    if not ends:
        return
    sql.insert_attempts(tx.db, [job_rows.attempt_row(job.number, end) for job, end in ends])
    for job, end in ends:
        error = end.record.error
        has_lost_handler = error is not None and error.type in (
            "HandlerRemoved",
            "CannotRunLocally",
        )
        if has_lost_handler and job.graph_flags and job.terminal:
            graph_rows.make_failure_fatal(tx.db, job.number)
    long_histories = [job.number for job, _ in ends if job.starts > retention.ATTEMPTS_KEPT]
    if long_histories:
        sql.trim_attempts(tx.db, long_histories, retention.ATTEMPTS_KEPT)


def _belongs_in_history(change: Change) -> bool:
    """Return whether to store an ended attempt in its job's history.

    Two kinds recur often, and are left out so that they do not push the job's errors out of the
    limited history. One is a durable handler suspending itself to wait. The other is a worker
    releasing a job that was already on hold and stays so, for example because the handler's code
    still does not match the job's checkpoints.
    """
    assert change.attempt_end is not None
    if change.attempt_end.record.outcome == AttemptOutcome.SUSPENDED:
        return False
    stays_on_hold = change.before.on_hold and change.job.on_hold
    is_repeated_hold = stays_on_hold and change.attempt_outcome == AttemptOutcome.RELEASED
    return not is_repeated_hold


def _save_results(tx: Transaction, changes: Sequence[Change]) -> None:
    rows = [
        (change.job.number, change.result_content_type or None, change.result)
        for change in changes
        if change.result or change.result_content_type == BINARY
    ]
    if rows:
        sql.insert_results(tx.db, rows)


def _react_to_failures(tx: Transaction, finished: Sequence[Job]) -> None:
    """Halt the groups of failed jobs, and prepare dead-letter jobs for unsuccessful ones.

    Each happens only in a queue that is configured for it.
    """
    unsuccessful = [job for job in finished if job.state is not State.COMPLETED]
    if not unsuccessful:
        return
    grouped = [job for job in unsuccessful if job.group_id]
    if grouped:
        gate.record_failures(tx, grouped)
    letter_rows.reopen(tx.db, [job.number for job in unsuccessful])
    letters.prepare(tx, unsuccessful)


def save_without_events(tx: Transaction, pairs: list[tuple[Job, Job]]) -> None:
    """Save (before, after) pairs without treating them as transitions. The jobs become ineligible
    for bulk completion.
    """
    saved = sql.save_jobs(
        tx.db, [job_rows.changed_row(before, after) for before, after in pairs], tx.now_ms
    )
    if len(saved) != len(pairs):
        raise AssertionError("a job changed between being loaded and being saved")
    tx.staged.ended.update(before.token for before, _ in pairs if before.token is not None)
    for before, after in pairs:
        if before.on_hold and not after.on_hold:
            sql.clear_blocked(tx.db, after.number)
        if after.group_id:
            # Saving removed the job from the ready queue. `groups.gate` puts it back if it is next
            # in its group.
            queue = tx.get_or_create_queue(after.queue)
            tx.mark_dequeued(queue, before)
            tx.touch_group(queue.id, after.group_id, 0 if after.terminal else 1)


def note_finished_steps(tx: Transaction, jobs: Sequence[Job]) -> None:
    """Record finished jobs, so that this transaction can later act on their graphs.

    It will free the concurrency slots of runs that have ended, and advance the steps that depend on
    these jobs.

    A finished graph also stops using its template, so an old revision that was kept only for that
    graph can be deleted.
    """
    tx.staged.ended_watches |= tx.watched_by_run_slots(job.number for job in jobs)
    # Nested graphs always have the OWNER flag, but top-level graphs may not. A top-level graph is
    # recognized as a root (level 1) that no worker runs (`is_control_node`).
    graphs = [
        job.number
        for job in jobs
        if job.graph_flags & OWNER or (job.is_control_node and job.level == 1)
    ]
    template_uses.end(tx.db, graphs)
    tx.staged.finished_steps += [job.number for job in jobs if job.graph_flags and job.level > 1]


def _update_derived_state(tx: Transaction, change: Change) -> None:
    """Update the job counts, the event log and the queue's cached next ready time.

    A finished job is also noted in `tx.staged`. Later in the transaction, its deduplication ID is
    released, and the durable handler that called it, if any, is woken. The calls of a cancelled job
    are cancelled then too.
    """
    before = change.before
    after = change.job
    queue = tx.get_or_create_queue(after.queue)
    if before.state is not after.state:
        tx.count(queue.id, before.state, -1)
        tx.count(queue.id, after.state, 1)
    change.log_event(tx.log)
    if after.durable and _abandons_calls(change):
        tx.staged.cancelled_callers.append(after.number)
    if before.ready_at_ms is not None:
        # The job may have been first in its queue, so the cached time must be read again.
        tx.set_next_ready_at(queue, UNKNOWN)
    if change.ended:
        # Finished jobs that override their queue's retention have a separate count.
        _count_if_own_retention(tx, queue, after, 1)
        if after.deduplication is not None:
            tx.staged.ended_deduplicated.append(after)
        if after.called:
            tx.staged.ended_calls.append(after.number)
    else:
        if before.terminal and not after.terminal:
            # The job is being retried, so it no longer counts as finished.
            _count_if_own_retention(tx, queue, before, -1)
        # A job in a group is queued separately, when its turn in the group comes.
        if after.ready_at_ms is not None and not after.group_id:
            tx.mark_queued(queue, after.ready_at_ms)


def _abandons_calls(change: Change) -> bool:
    """Return whether the change cancels a job that may have calls, and that does not compensate.

    A running handler can make another call before it stops, so both the request and the end count.
    """
    job = change.job
    if job.flow is None or job.is_control_node or job.compensates:
        return False
    if change.ended:
        return job.state is State.CANCELLED
    return job.cancel_requested and not change.before.cancel_requested


def _count_if_own_retention(tx: Transaction, queue: Queue, ended: Job, change: int) -> None:
    """Count finished jobs that override their queue's retention."""
    if lifecycle.prune_at_ms(ended) is not None:
        tx.count(queue.id, schema.own_counter(ended.state), change)


def _may_proceed(parent: Job) -> bool:
    """Return whether a node without a job may be able to finish, clean up or release items, now
    that a child has ended.
    """
    if parent.graph_flags & OWNER:
        return parent.pending <= 1 + MAX_CLEANUP_STEPS
    return parent.is_control_node and (parent.level > 1 or parent.pending == 1)


class ChangeBuffer(JobGraph):
    """Collects changes to the given jobs, and saves them with a fixed number of statements."""

    def __init__(self, tx: Transaction, jobs: Sequence[Job]) -> None:
        self._tx = tx
        edges: dict[int, dict[int, flow.Edge]] = {}
        if children := [job.number for job in jobs if job.level > 1]:
            for row in sql.ancestor_edges(tx.db, children):
                edges.setdefault(row.child_id, {})[row.parent_id] = flow.Edge(
                    row.key, ChildFailure(row.policy), bool(row.held)
                )
        ancestors = {parent for parents in edges.values() for parent in parents} - {
            job.number for job in jobs
        }
        super().__init__([*jobs, *tx.load_many(sorted(ancestors))], edges, tx.context)

    def find(self, ref: JobRef | LeaseRef | Settlement) -> Job | None:
        """Return the job's current state, including buffered changes."""
        job = self.jobs.get(ref.number)
        return job if job is not None and job.created_ms == ref.created_ms else None

    def write(self) -> list[Effect]:
        """Save everything and return the effects. The buffer must not be used afterwards."""
        tx = self._tx
        effects = save_all(tx, self.changes) if self.changes else []
        if self.pending:
            sql.set_pending(tx.db, self.pending)
            tx.staged.graph_nodes.update(
                number for number in self.pending if _may_proceed(self.jobs[number])
            )
        if self.held:
            sql.set_edges_held(tx.db, [(*edge, int(held)) for edge, held in self.held.items()])
        if self.released:
            sql.free_all_edges(tx.db, sorted(self.released))
        nodes = (change.job for change in self.changes if change.job.flow is not None)
        completed = [job for job in nodes if job.state is State.COMPLETED]
        pins.unpin_children(tx, [job.number for job in completed])
        pins.unpin_graphs(tx, [job.number for job in completed if job.is_graph_root])
        return effects
