"""Stores signals and wakes the jobs that wait for them (rule 10.4)."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.jobs import checkpoints, view
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.checkpoints import Checkpoint, Kind, SendSignal, SentSignal, Status
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.handlers.durable import suspensions
from anvilmq_broker.store.protocol import Administered, Applied
from anvilmq_broker.store.rows import checkpoint_rows
from anvilmq_broker.store.transaction import Transaction


def send_to(tx: Transaction, job: Job, command: SendSignal) -> Applied:
    """Store the first value of a signal. Repeating it changes nothing, even after the job has finished."""
    stored = checkpoint_rows.load(tx.db, [job.number], steps=False)[job.number]
    signals = [checkpoint for checkpoint in stored if checkpoint.kind is Kind.SIGNAL]
    waits = [checkpoints.as_of(wait, tx.now_ms) for wait in stored if wait.signal == command.name]
    state = view.reported_state(job, tx.now_ms)
    if earlier := next((signal for signal in signals if signal.name == command.name), None):
        if (earlier.value, earlier.content_type) != (command.value, command.content_type):
            return Applied(rejections.signal_exists(job, command.name), [])
        return Applied(SentSignal(state, existing=True, late=_all_timed_out(waits)), [])
    if job.terminal:
        return Applied(rejections.job_state(job, "unfinished jobs"), [])
    signal = Checkpoint(Kind.SIGNAL, command.name, value=command.value, content_type=command.content_type)
    if (rejection := checkpoints.check_signals(checkpoints.Usage().plus([*signals, signal]))) is not None:
        return Applied(rejection, [])
    # A timeout is stored together with a late signal, so that a clock that is set back cannot reverse the outcome.
    ended = [replace(wait, status=Status.DONE) if wait.status is Status.PENDING else wait for wait in waits]
    checkpoint_rows.end_waits(tx.db, [(job.number, wait) for wait in ended])
    effects = suspensions.wake(tx, [job]) if any(wait.status is Status.PENDING for wait in waits) else []
    tx.db.run_rows("insert_checkpoints", [checkpoint_rows.to_row(job.number, len(signals), signal)], tx.now_ms)
    if not job.durable:
        tx.db.run_each("mark_durable", [job.number])
    if state is State.DELAYED and any(wait.status is Status.PENDING for wait in waits):
        state = State.WAITING
    return Applied(SentSignal(state, late=_all_timed_out(waits)), [*effects, Administered(job.queue, "signal", 1)])


def _all_timed_out(waits: Sequence[Checkpoint]) -> bool:
    return bool(waits) and all(wait.status is Status.TIMED_OUT for wait in waits)
