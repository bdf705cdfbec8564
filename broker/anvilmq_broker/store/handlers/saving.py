"""Saves job changes and propagates them to counts, events, receipts and parent jobs."""

from __future__ import annotations

from collections.abc import Sequence

from anvilmq_broker.domain import commands
from anvilmq_broker.domain.flows import flow
from anvilmq_broker.domain.jobs import job, lifecycle
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import protocol, schema
from anvilmq_broker.store.cache import Queue
from anvilmq_broker.store.handlers import pins, receipts
from anvilmq_broker.store.protocol import Effect
from anvilmq_broker.store.ready_queue import IN_DOUBT
from anvilmq_broker.store.rows import job_rows
from anvilmq_broker.store.transaction import Transaction


def save(tx: Transaction, change: job.Change) -> list[Effect]:
    """Write what was decided and all that follows from it; the effects for the engine's memory."""
    effects = save_all(tx, [change])
    if change.ended and change.job.flow is not None:
        effects += after_end(tx, change.job)
    return effects


def save_all(tx: Transaction, changes: Sequence[job.Change]) -> list[Effect]:
    """The same in a set, of different jobs that are in no flow."""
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
        _follow(tx, change)
        effects += protocol.effects_of(change)
    return effects


def save_quietly(tx: Transaction, before: job.Job, after: job.Job) -> None:
    """Write a change that is no transition: a job has got more children to wait for. Memory then knows too little of
    it for a set."""
    _write(tx, [(before, after)])


def _write(tx: Transaction, pairs: list[tuple[job.Job, job.Job]]) -> None:
    saved = tx.db.run_rows("save_jobs", [job_rows.changed_row(before, after) for before, after in pairs])
    if len(saved) != len(pairs):
        raise AssertionError("a job changed between being loaded and being saved")
    tx.staged.ended.update(before.token for before, _ in pairs if before.token is not None)


def _follow(tx: Transaction, change: job.Change) -> None:
    """Counts, the log, the line's hint, the key and the kept numbers after a job was saved."""
    before, after = change.before, change.job
    queue = tx.get_or_make_queue(after.queue)
    if before.state is not after.state:
        tx.count(queue.id, before.state, -1)
        tx.count(queue.id, after.state, 1)
    change.log_event(tx.log)
    if before.ready_at_ms is not None:
        tx.set_next_ready_at(queue, IN_DOUBT)
    if change.ended:
        receipts.end_receipt(tx, after, queue)
        _count_own(tx, queue, after, 1)
    else:
        if before.terminal:
            _count_own(tx, queue, before, -1)
        if after.ready_at_ms is not None:
            tx.joined_line(queue, after.ready_at_ms)


def _count_own(tx: Transaction, queue: Queue, ended: job.Job, change: int) -> None:
    """Ended jobs that the queue's retention does not reach, having one of their own."""
    if lifecycle.prune_at_ms(ended) is not None:
        tx.count(queue.id, schema.own_slot(ended.state), change)


def after_end(tx: Transaction, ended: job.Job) -> list[Effect]:
    """What follows from the end of a node: it waits for no child any more, and its parents hear of it."""
    tx.db.run("free_all_edges", ended.number)
    if ended.state is State.COMPLETED:
        pins.unpin_children(tx, [ended.number])
    effects: list[Effect] = []
    for parent, key, policy in tx.db.run("held_edges_of_child", ended.number):
        step = flow.on_child_finished(tx.load_many([parent])[0], ended, flow.Edge(key, policy), tx.context)
        effects += carry_out(tx, step, ended.number)
    return effects


def carry_out(tx: Transaction, step: flow.Step, child: int) -> list[Effect]:
    """Write what the end of a child has come to."""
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
    """Changes of many jobs, those of plain ones read and written in sets: nothing that is done to others touches them.

    refs: the jobs that will be asked for, in any order.
    """

    def __init__(
        self, tx: Transaction, refs: Sequence[commands.JobRef | commands.LeaseRef | commands.Settlement]
    ) -> None:
        self._tx = tx
        found = tx.load_many([ref.number for ref in refs])
        self._found = {it.number: it for it in found if it.flow is None or len(refs) == 1}
        self._waiting: list[job.Change] = []
        self.effects: list[Effect] = []

    def load(self, ref: commands.JobRef | commands.LeaseRef | commands.Settlement) -> job.Job | None:
        """The job as it stands."""
        found = self._found.pop(ref.number, None)
        if found is not None and found.created_ms == ref.created_ms:
            return found
        # It is in a flow, or was asked for before.
        self.write()
        return self._tx.load(ref)

    def save(self, change: job.Change) -> None:
        """Write what was decided, now or with others."""
        if change.before.flow is None:
            self._waiting.append(change)
        else:
            self.effects += save(self._tx, change)

    def write(self) -> None:
        """Write what waits."""
        if self._waiting:
            self.effects += save_all(self._tx, self._waiting)
            self._waiting = []
