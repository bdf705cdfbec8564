"""Stores signals and messages, and wakes the jobs that wait for them (rules 10.4 and 10.9).

Both are input for a durable handler. A signal has one value per name, whereas a name can receive
many messages, each with its own ID. The input and the handler's waits for it are stored as
checkpoints of the job.
"""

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
from anvilmq_broker.store import schema, sql
from anvilmq_broker.store.handlers.durable import suspensions
from anvilmq_broker.store.protocol import Administered, Applied
from anvilmq_broker.store.rows import checkpoint_rows
from anvilmq_broker.store.transaction import Transaction
from anvilmq_common.jobs import without_unset_marks


def send_to(tx: Transaction, job: Job, command: SendSignal) -> Applied:
    """Store a signal or message for a job, and wake the job if it is waiting for that input.

    Sending the same input again changes nothing, even after the job has finished. Sending different
    content under the same signal name or message ID is rejected.
    """
    stored = checkpoint_rows.load(tx.db, [job.number], steps=False)[job.number]
    inbox = [checkpoint for checkpoint in stored if checkpoint.kind in checkpoints.INBOX]
    at_ms = _arrival_time_ms(tx, stored)
    sent = _to_checkpoint(command, at_ms, len(inbox))
    matching_waits = (wait for wait in stored if checkpoints.accepts(wait, sent))
    # `as_of` marks a pending wait as timed out if its deadline passed before the input arrived.
    waits = [checkpoints.as_of(wait, at_ms) for wait in matching_waits]
    state = view.reported_state(job, tx.now_ms)
    is_signal = not command.message_id
    late = is_signal and _all_timed_out(waits)
    same_name = (other for other in inbox if (other.kind, other.name) == (sent.kind, sent.name))
    if earlier := next(same_name, None):
        if _has_same_content(earlier, sent):
            return Applied(SentSignal(state, existing=True, late=late), [])
        conflict = rejections.signal_exists if is_signal else rejections.message_exists
        return Applied(conflict(job, sent.name), [])
    if job.terminal:
        return Applied(rejections.job_state(job, "unfinished jobs"), [])
    rejection = checkpoints.check_signals(checkpoints.Usage().plus([*inbox, sent]))
    if rejection is not None:
        return Applied(rejection, [])
    is_awaited = any(map(checkpoints.is_awaited, waits))
    effects = suspensions.wake(tx, [job]) if is_awaited else []
    _store_input(tx, job, sent, waits, at_ms)
    was_woken = state is State.DELAYED and is_awaited and not job.on_hold
    if was_woken:
        state = State.WAITING
    action = "signal" if is_signal else "message"
    return Applied(SentSignal(state, late=late), [*effects, Administered(job.queue, action, 1)])


def _arrival_time_ms(tx: Transaction, stored: Sequence[Checkpoint]) -> int:
    """Return the time at which new input counts as having arrived, which is normally now.

    During a restore hold, no timeout may take effect. The input is then backdated to before the
    deadlines of the job's pending waits, so that the worker sees it as on time.
    """
    if tx.staged.restore_held_at_ms:
        return checkpoints.before_deadlines(stored, tx.now_ms)
    return tx.now_ms


def _has_same_content(earlier: Checkpoint, sent: Checkpoint) -> bool:
    """Return whether two inputs have the same value, content type and signal name."""
    # Ignore which fields were set, because a sender may be upgraded between two repetitions.
    return (
        without_unset_marks(earlier.value) == without_unset_marks(sent.value)
        and earlier.content_type == sent.content_type
        and earlier.signal == sent.signal
    )


def _store_input(
    tx: Transaction, job: Job, sent: Checkpoint, waits: Sequence[Checkpoint], at_ms: int
) -> None:
    """Save the input `sent`, and complete the pending signal waits in `waits`."""
    # A wait that has just timed out is saved as well. If it stayed pending in the database, it
    # could accept this late signal after the system clock was set back.
    ended_waits = [
        checkpoints.end(wait, Status.DONE, at_ms) if wait.status is Status.PENDING else wait
        for wait in waits
        if wait.kind is Kind.SIGNAL_WAIT
    ]
    checkpoint_rows.put(tx.db, [(job.number, checkpoint) for checkpoint in (*ended_waits, sent)])
    if job.token:
        # The job is running. Drop its lease from the cache, because the fast path that completes
        # cached leases would not notice the unread input.
        tx.staged.ended.add(job.token)
    if not job.durable:
        # The flag records that the job now has checkpoints.
        sql.set_durable_flags(tx.db, [job.number], schema.DURABLE)


def find_receivers(tx: Transaction, jobs: Sequence[Job], command: SendSignal) -> list[Job]:
    """Return the jobs that have waited for this signal or message, or already received it."""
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
