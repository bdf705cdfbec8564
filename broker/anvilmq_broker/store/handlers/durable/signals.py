"""Stores signals and messages, and wakes the jobs that wait for them (rules 10.4 and 10.9)."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.jobs import checkpoints, view
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.checkpoints import (
    Checkpoint,
    Kind,
    SendSignal,
    SentSignal,
    Status,
)
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import schema
from anvilmq_broker.store.handlers.durable import suspensions
from anvilmq_broker.store.protocol import Administered, Applied
from anvilmq_broker.store.rows import checkpoint_rows
from anvilmq_broker.store.transaction import Transaction


def send_to(tx: Transaction, job: Job, command: SendSignal) -> Applied:
    """Store a message, or the first value of a signal. Repeating it changes nothing, even after the job has finished."""
    stored = checkpoint_rows.load(tx.db, [job.number], steps=False)[job.number]
    inbox = [checkpoint for checkpoint in stored if checkpoint.kind in checkpoints.INBOX]
    # Workers order input and timeouts by time, so input that arrives during a restore's hold is
    # dated before them.
    at_ms = (
        checkpoints.before_deadlines(stored, tx.now_ms)
        if tx.staged.restore_held_at_ms
        else tx.now_ms
    )
    sent = _to_checkpoint(command, at_ms, len(inbox))
    # A wait for a message is over once it has consumed one, so it has no bearing on later messages.
    accepting = (wait for wait in stored if checkpoints.accepts(wait, sent))
    waits = [checkpoints.as_of(wait, at_ms) for wait in accepting]
    state = view.reported_state(job, tx.now_ms)
    late = not command.message_id and _all_timed_out(waits)
    same_name = (other for other in inbox if (other.kind, other.name) == (sent.kind, sent.name))
    if earlier := next(same_name, None):
        if (earlier.value, earlier.content_type, earlier.signal) == (
            sent.value,
            sent.content_type,
            sent.signal,
        ):
            return Applied(SentSignal(state, existing=True, late=late), [])
        conflict = rejections.message_exists if command.message_id else rejections.signal_exists
        return Applied(conflict(job, sent.name), [])
    if job.terminal:
        return Applied(rejections.job_state(job, "unfinished jobs"), [])
    rejection = checkpoints.check_signals(checkpoints.Usage().plus([*inbox, sent]))
    if rejection is not None:
        return Applied(rejection, [])
    is_awaited = any(map(checkpoints.is_awaited, waits))
    effects = suspensions.wake(tx, [job]) if is_awaited else []
    # A timeout is stored together with a late signal, so that a clock that is set back cannot
    # reverse the outcome.
    ended = [
        checkpoints.end(wait, Status.DONE, at_ms) if wait.status is Status.PENDING else wait
        for wait in waits
        if wait.kind is Kind.SIGNAL_WAIT
    ]
    checkpoint_rows.put(tx.db, [(job.number, checkpoint) for checkpoint in (*ended, sent)])
    if job.token:
        # The bulk path remembers the job's flags from its start, and would not look for unread
        # input.
        tx.staged.ended.add(job.token)
    if not job.durable:
        tx.db.run_each("set_durable_flags", [job.number], schema.DURABLE)
    if state is State.DELAYED and is_awaited and not job.on_hold:
        state = State.WAITING
    action = "message" if command.message_id else "signal"
    return Applied(SentSignal(state, late=late), [*effects, Administered(job.queue, action, 1)])


def find_receivers(tx: Transaction, jobs: Sequence[Job], command: SendSignal) -> list[Job]:
    """Return those of the jobs that have waited for this signal or message, or have already received it."""
    sent = _to_checkpoint(command, tx.now_ms, 0)
    stored = checkpoint_rows.load(tx.db, [job.number for job in jobs if job.durable], steps=False)
    holders = [
        job
        for job in jobs
        if any((sent.kind, sent.name) == (old.kind, old.name) for old in stored[job.number])
    ]
    waiting = [
        job
        for job in jobs
        if not job.terminal and any(checkpoints.accepts(w, sent) for w in stored[job.number])
    ]
    if command.message_id:
        return (holders or waiting)[:1]
    return [*holders, *(job for job in waiting if job not in holders)]


def _to_checkpoint(command: SendSignal, now_ms: int, position: int) -> Checkpoint:
    signal = Checkpoint(
        Kind.SIGNAL, command.name, Status.DONE, now_ms, 0, command.value, command.content_type
    )
    if command.message_id:
        signal = replace(
            signal,
            kind=Kind.MESSAGE,
            name=command.message_id,
            status=Status.PENDING,
            signal=command.name,
        )
    return replace(signal, position=position)


def _all_timed_out(waits: Sequence[Checkpoint]) -> bool:
    return bool(waits) and all(wait.status is Status.TIMED_OUT for wait in waits)
