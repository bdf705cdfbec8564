"""Saves job changes and propagates them to counts, events, receipts and parent jobs."""

from __future__ import annotations

from collections.abc import Sequence

from anvilmq_broker.domain import commands
from anvilmq_broker.domain.flows import flow
from anvilmq_broker.domain.jobs import lifecycle
from anvilmq_broker.domain.jobs.job import Change, Job
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import protocol, schema
from anvilmq_broker.store.cache import Queue
from anvilmq_broker.store.handlers import group_gate, pins, receipts
from anvilmq_broker.store.protocol import Effect
from anvilmq_broker.store.ready_queue import UNKNOWN
from anvilmq_broker.store.rows import job_rows
from anvilmq_broker.store.transaction import Transaction


def save(tx: Transaction, change: Change) -> list[Effect]:
    """Save one change, propagate it through the job's flow, and return the effects."""
    effects = save_all(tx, [change])
    if change.ended and change.job.flow is not None:
        effects += _propagate_finish(tx, change.job)
    return effects


def save_all(tx: Transaction, changes: Sequence[Change]) -> list[Effect]:
    """Save changes to distinct jobs in bulk. Unlike `save`, this does not update parents."""
    _write(tx, [(change.before, change.job) for change in changes])
    ends = [(change.job, change.attempt_end) for change in changes if change.attempt_end is not None]
    if ends:
        tx.db.run_rows("insert_attempts", [job_rows.attempt_row(after.number, end) for after, end in ends])
        for after, _ in ends:
            if after.starts > retention.ATTEMPTS_KEPT:
                tx.db.run("trim_attempts", after.number, retention.ATTEMPTS_KEPT)
    if results := [
        (change.job.number, change.result_content_type or None, change.result) for change in changes if change.result
    ]:
        tx.db.run_rows("insert_results", results)
    effects: list[Effect] = []
    for change in changes:
        _update_derived_state(tx, change)
        effects += protocol.effects_of(change)
    if failed := [one.job for one in changes if one.job.group_id and one.ended and one.job.state is State.FAILED]:
        group_gate.record_failures(tx, failed)
    return effects


def save_without_event(tx: Transaction, before: Job, after: Job) -> None:
    """Save a change that is not a state transition. The job becomes ineligible for bulk completion."""
    _write(tx, [(before, after)])


def _write(tx: Transaction, pairs: list[tuple[Job, Job]]) -> None:
    saved = tx.db.run_rows("save_jobs", [job_rows.changed_row(before, after) for before, after in pairs])
    if len(saved) != len(pairs):
        raise AssertionError("a job changed between being loaded and being saved")
    tx.staged.ended.update(before.token for before, _ in pairs if before.token is not None)
    for before, after in pairs:
        if after.group_id:
            # The job was saved outside the ready queue. If it is the head, the group gate puts it back.
            queue = tx.get_or_create_queue(after.queue)
            tx.mark_dequeued(queue, before)
            tx.touch_group(queue.id, after.group_id, 0 if after.terminal else 1)


def _update_derived_state(tx: Transaction, change: Change) -> None:
    """Update the counts, event log, ready time and receipt for a saved change."""
    before, after = change.before, change.job
    queue = tx.get_or_create_queue(after.queue)
    if before.state is not after.state:
        tx.count(queue.id, before.state, -1)
        tx.count(queue.id, after.state, 1)
    change.log_event(tx.log)
    if before.ready_at_ms is not None:
        tx.set_next_ready_at(queue, UNKNOWN)
    if change.ended:
        receipts.end_receipt(tx, after, queue)
        _count_own(tx, queue, after, 1)
    else:
        if before.terminal:
            _count_own(tx, queue, before, -1)
        if after.ready_at_ms is not None and not after.group_id:
            tx.mark_queued(queue, after.ready_at_ms)


def _count_own(tx: Transaction, queue: Queue, ended: Job, change: int) -> None:
    """Count finished jobs that override their queue's retention."""
    if lifecycle.prune_at_ms(ended) is not None:
        tx.count(queue.id, schema.own_slot(ended.state), change)


def _propagate_finish(tx: Transaction, ended: Job) -> list[Effect]:
    """Release a finished node's children and update its parents."""
    tx.db.run("free_all_edges", ended.number)
    if ended.state is State.COMPLETED:
        pins.unpin_children(tx, [ended.number])
    effects: list[Effect] = []
    for parent, key, policy in tx.db.run("held_edges_of_child", ended.number):
        step = flow.on_child_finished(tx.load_many([parent])[0], ended, flow.Edge(key, policy), tx.context)
        effects += update_parent(tx, step, ended.number)
    return effects


def update_parent(tx: Transaction, step: flow.Step, child: int) -> list[Effect]:
    """Save the effect of a finished or deleted child on its parent."""
    parent = step.parent.number
    if step.clears.all:
        tx.db.run("free_all_edges", parent)
    elif step.clears.this:
        tx.db.run("free_edge", parent, child)
    if step.change is not None:
        return save(tx, step.change)
    tx.db.run_pairs("set_pending", {parent: step.parent.pending})
    return []


class ChangeBuffer:
    """Loads and saves many jobs in bulk. `refs` lists the jobs to prefetch.

    Flow nodes are handled one at a time, because changing one node can change others.
    """

    def __init__(
        self, tx: Transaction, refs: Sequence[commands.JobRef | commands.LeaseRef | commands.Settlement]
    ) -> None:
        self._tx = tx
        jobs = tx.load_many([ref.number for ref in refs])
        self._prefetched = {job.number: job for job in jobs if job.flow is None or len(refs) == 1}
        self._buffered: list[Change] = []
        self.effects: list[Effect] = []

    def load(self, ref: commands.JobRef | commands.LeaseRef | commands.Settlement) -> Job | None:
        """Return the job's current state, including buffered changes."""
        job = self._prefetched.pop(ref.number, None)
        if job is not None and job.created_ms == ref.created_ms:
            return job
        # The job is a flow node or was loaded before, so it may have changed.
        self.write()
        return self._tx.load(ref)

    def save(self, change: Change) -> None:
        """Buffer a change, or save it immediately if the job is a flow node."""
        if change.before.flow is None:
            self._buffered.append(change)
        else:
            self.effects += save(self._tx, change)

    def write(self) -> None:
        """Save the buffered changes."""
        if self._buffered:
            self.effects += save_all(self._tx, self._buffered)
            self._buffered = []
