"""Limits on a job's checkpoints, and the rules for when its waits end (rules 10.1 to 10.10)."""

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from anvilmq_broker.domain import backoff
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.checkpoints import (
    Checkpoint,
    FailedTry,
    Kind,
    NewStep,
    NewWait,
    Status,
)
from anvilmq_broker.domain.messages.common import ErrorInfo

NO_DEADLINE_MS: Final = 250_000_000_000_001
"""The due time of a job that only a signal or a child can wake. Clients never see it."""
INBOX: Final = (Kind.SIGNAL, Kind.MESSAGE)
WAITS: Final = (
    Kind.SLEEP,
    Kind.SIGNAL_WAIT,
    Kind.CALL,
    Kind.STEP_FAILURE,
    Kind.MESSAGE_WAIT,
    Kind.ANY_WAIT,
)
_TIMERS: Final = (Kind.SLEEP, Kind.STEP_FAILURE, Kind.LATE_BRANCH)
_TRIES_KEPT: Final = 5
_EARLIER_MESSAGE_CHARS: Final = 200
_MANY_CALLS: Final = 10
_DELAY_PER_CALL_MS: Final = 20
MAX_WAKE_DELAY_MS: Final = 10_000


class Usage(NamedTuple):
    """A number of checkpoints and their total size in bytes."""

    entries: int = 0
    size: int = 0

    def plus(self, checkpoints: Sequence[Checkpoint]) -> Usage:
        return Usage(self.entries + len(checkpoints), self.size + sum(map(size_of, checkpoints)))


# Together, these add about 3 MiB to a delivery, which fits in the largest gRPC message beside the
# largest payload.
CHECKPOINT_LIMIT: Final = Usage(2_500, 2 << 20)
SIGNAL_LIMIT: Final = Usage(1_000, 512 << 10)
"""Signals and messages have their own limit, so that a sender cannot use up the space for a
handler's steps.
"""
ENCODED_OVERHEAD_BYTES: Final = 154
"""An upper bound on what a checkpoint adds to a delivery beside its size."""


def size_of(checkpoint: Checkpoint) -> int:
    """Return the number of bytes that count toward a job's limit."""
    details = checkpoint.details
    size = len(checkpoint.value) + len(
        f"{checkpoint.name}{checkpoint.content_type}{checkpoint.signal}".encode()
    )
    if details.error or details.signals:
        errors = filter(None, (details.error, *(failed.error for failed in details.failed_tries)))
        texts = (
            *details.signals,
            *(f"{error.type}{error.message}{error.stack}" for error in errors),
        )
        size += sum(len(text.encode()) + 4 for text in texts) + 32 * len(details.failed_tries)
    return size


def check_checkpoints(usage: Usage) -> Rejection | None:
    """Return a rejection if a job cannot have this many steps and waits."""
    if usage.entries > CHECKPOINT_LIMIT.entries:
        return _over_limit(
            "checkpoints", usage.entries, CHECKPOINT_LIMIT.entries, "continue the work in a new job"
        )
    if usage.size > CHECKPOINT_LIMIT.size:
        remedy = "store large values elsewhere and return a reference"
        return _over_limit("bytes of checkpoints", usage.size, CHECKPOINT_LIMIT.size, remedy)
    return None


def check_signals(usage: Usage) -> Rejection | None:
    """Return a rejection if a job cannot have this many signals and messages."""
    if usage.entries > SIGNAL_LIMIT.entries:
        return _over_limit(
            "signals and messages",
            usage.entries,
            SIGNAL_LIMIT.entries,
            "add a job for each event instead",
        )
    if usage.size > SIGNAL_LIMIT.size:
        return _over_limit(
            "bytes of signals and messages",
            usage.size,
            SIGNAL_LIMIT.size,
            "send a reference instead of the value",
        )
    return None


def _over_limit(what: str, value: int, limit: int, remedy: str) -> Rejection:
    message = f"the job would have {value} {what}, but the limit is {limit}; {remedy}"
    return Rejection(
        "CHECKPOINT_LIMIT", message, metadata={"value": str(value), "limit": str(limit)}
    )


def with_details(checkpoint: Checkpoint, **changes: object) -> Checkpoint:
    """Return the checkpoint with some of its details changed."""
    return replace(checkpoint, details=replace(checkpoint.details, **changes))


def begin(wait: NewWait, inbox: Iterable[Checkpoint], now_ms: int) -> Checkpoint:
    """Record a new wait. A wait for a signal that arrived earlier has already ended."""
    due_at_ms = wait.until_at_ms or (0 if wait.duration_ms is None else now_ms + wait.duration_ms)
    begun = Checkpoint(wait.kind, wait.name, Status.PENDING, now_ms, due_at_ms, signal=wait.signal)
    begun = with_details(renew(begun, wait), dated=bool(wait.until_at_ms))
    if wait.kind is Kind.SIGNAL_WAIT and any(accepts(begun, sent) for sent in inbox):
        return end(begun, Status.DONE, now_ms)
    return begun


def renew(stored: Checkpoint, wait: NewWait) -> Checkpoint:
    """Record that a job suspends for a wait. A deployment may have changed its accepted names."""
    return with_details(
        stored,
        abandoned=False,
        signals=wait.signals,
        required_after_turn=wait.required_after_turn,
        arguments_hash=_first_hash(stored, wait.arguments_hash),
    )


def _first_hash(stored: Checkpoint, reported: int | None) -> int | None:
    """Keep the hash from the run that began a call, because its job has that run's arguments."""
    saved = stored.details.arguments_hash
    return reported if saved is None else saved


def end(wait: Checkpoint, status: Status, at_ms: int) -> Checkpoint:
    """Return a wait that ended at the given time."""
    return with_details(replace(wait, status=status), ended_at_ms=max(at_ms, wait.at_ms))


def accepts(wait: Checkpoint, sent: Checkpoint) -> bool:
    """Return whether a wait can receive a signal, or a message that no other wait has consumed."""
    if sent.kind is Kind.MESSAGE:
        return sent.status is Status.PENDING and sent.signal in wait.details.signals
    if wait.kind is Kind.ANY_WAIT:
        return sent.name in wait.details.signals
    return wait.kind is Kind.SIGNAL_WAIT and sent.name == wait.signal


def unread(stored: Sequence[Checkpoint]) -> list[str]:
    """Return the names of the signals that no wait asked for, and of the unconsumed messages."""
    awaited = {wait.signal for wait in stored if wait.kind in (Kind.SIGNAL_WAIT, Kind.ANY_WAIT)}
    signals = (
        sent.name for sent in stored if sent.kind is Kind.SIGNAL and sent.name not in awaited
    )
    messages = (
        sent.signal
        for sent in stored
        if sent.kind is Kind.MESSAGE and sent.status is Status.PENDING
    )
    return list(dict.fromkeys((*signals, *messages)))


def is_awaited(checkpoint: Checkpoint) -> bool:
    """Return whether this is a pending wait that the handler still had when it last suspended."""
    return (
        checkpoint.kind in WAITS
        and checkpoint.status is Status.PENDING
        and not checkpoint.details.abandoned
    )


def wake_at_ms(waits: Sequence[Checkpoint], stored: Iterable[Checkpoint], now_ms: int) -> int:
    """Return when a job that suspends now must run again, which is when its first wait ends."""
    receiving = [wait for wait in waits if wait.details.signals]
    after_calls_ms = now_ms + wake_delay_ms(
        sum(wait.kind is Kind.CALL and is_awaited(wait) for wait in waits)
    )
    ends = [
        wait.due_at_ms or NO_DEADLINE_MS
        if is_awaited(wait)
        else after_calls_ms
        if wait.kind is Kind.CALL
        else now_ms
        for wait in waits
    ]
    for other in stored:
        if other.kind in INBOX and any(accepts(wait, other) for wait in receiving):
            return now_ms
        if other.kind in (Kind.COMPENSATION, Kind.LATE_BRANCH) and other.status is Status.PENDING:
            ends.append(other.due_at_ms)
    return max(now_ms, min(ends))


def wake_delay_ms(unfinished_calls: int) -> int:
    """Return how long a caller stays suspended after one of its calls has finished (rule 10.5).

    Each run replays every call, so waking the caller for each of many calls would take quadratic
    time.
    """
    return (
        0
        if unfinished_calls < _MANY_CALLS
        else min(unfinished_calls * _DELAY_PER_CALL_MS, MAX_WAKE_DELAY_MS)
    )


def as_of(checkpoint: Checkpoint, now_ms: int) -> Checkpoint:
    """End a pending wait if its time has come. From then on, a signal is too late for it."""
    if checkpoint.status is not Status.PENDING or not 0 < checkpoint.due_at_ms <= now_ms:
        return checkpoint
    return end(
        checkpoint,
        Status.DONE if checkpoint.kind in _TIMERS else Status.TIMED_OUT,
        checkpoint.due_at_ms,
    )


def before_deadlines(stored: Iterable[Checkpoint], now_ms: int) -> int:
    """Return the latest time, up to now, at which none of a job's pending sleeps and timeouts had
    ended (rule 8.7).
    """
    return min(
        (now_ms, *(wait.due_at_ms - 1 for wait in stored if wait.due_at_ms and is_awaited(wait)))
    )


def fail_try(
    stored: Checkpoint | None, item: NewStep, policy: backoff.Backoff, spread: float, now_ms: int
) -> Checkpoint:
    """Return a step's checkpoint with one more failed try recorded (rule 10.7).

    The step then waits for its backoff, unless this was its last try.

    Args:
        stored: The checkpoint of the step's earlier failures, if any.
        item: The worker's report of this try.
        policy: The backoff to use if the step has none of its own.
        spread: The random number for the backoff's jitter.
    """
    if stored is not None:
        has_failed_for_good = stored.status is Status.FAILED
        is_repeated_report = stored.details.tries >= item.details.tries
        if has_failed_for_good or is_repeated_report:
            return stored
    error = item.details.error or ErrorInfo()
    started_at_ms = now_ms - item.details.duration_ms
    short_error = ErrorInfo(error.type, error.message[:_EARLIER_MESSAGE_CHARS])
    this_try = FailedTry(started_at_ms, now_ms, short_error)
    earlier_tries = stored.details.failed_tries if stored else ()
    recent_tries = (*earlier_tries, this_try)[-_TRIES_KEPT:]
    details = replace(item.details, duration_ms=0, ended_at_ms=now_ms, failed_tries=recent_tries)
    is_last_try = item.status is Status.FAILED
    if is_last_try:
        status = Status.FAILED
        due_at_ms = 0
    else:
        status = Status.PENDING
        due_at_ms = now_ms + backoff.next_delay_ms(item.backoff or policy, details.tries, spread)
    checkpoint = stored or Checkpoint(Kind.STEP_FAILURE, item.name, at_ms=started_at_ms)
    return replace(
        checkpoint, status=status, due_at_ms=due_at_ms, value=item.value, details=details
    )


def observe(stored: Checkpoint | None, item: NewStep, now_ms: int) -> Checkpoint:
    """Record how the handler saw a wait or a call end. The first outcome wins (rule 10.8)."""
    if stored is not None and stored.details.turn:
        return stored
    wait = stored or Checkpoint(item.kind, item.name, at_ms=now_ms)
    ended_at_ms = wait.details.ended_at_ms if wait.status is item.status else 0
    details = replace(
        item.details,
        ended_at_ms=ended_at_ms or now_ms,
        signals=wait.details.signals,
        arguments_hash=_first_hash(wait, item.details.arguments_hash),
        cancel_with_caller=wait.details.cancel_with_caller,
    )
    return replace(
        wait,
        status=item.status,
        signal=item.signal or wait.signal,
        value=item.value,
        details=details,
    )


def visible_time(at_ms: int) -> int:
    """Return a due time as clients see it, which is 0 if there is no deadline."""
    return 0 if at_ms == NO_DEADLINE_MS else at_ms
