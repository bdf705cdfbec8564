"""The sleeps of a durable handler, and its waits for signals and messages."""

from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Any, Final, NamedTuple

from anvilmq import _codec, durations, errors
from anvilmq._durable.run import COMPENSATION, DurableRun
from anvilmq._transport.routines import Routine
from anvilmq.durations import Duration
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1 import worker_service_pb2 as wire

MAX_SIGNALS: Final = 32
_METHODS: Final = {
    types.CHECKPOINT_KIND_SIGNAL_WAIT: "wait_for_signal",
    types.CHECKPOINT_KIND_MESSAGE_WAIT: "receive",
    types.CHECKPOINT_KIND_ANY_WAIT: "wait_for_any",
}


class Received(NamedTuple):
    """The signal or message that ended `Job.wait_for_any`.

    Attributes:
        name: Its name.
        value: Its decoded value.
    """

    name: str
    value: Any


def sleep(run: DurableRun, name: str, duration: Duration | datetime) -> Routine[None]:
    run.forbid_in_step(name)
    after_turn, kind = run.reserve("sleep", name), types.CHECKPOINT_KIND_SLEEP
    stored = run.replay.find(kind, name)
    if stored is None:
        yield from run.park(run.checked(_new_sleep, name, duration))
    elif stored.turn:
        yield from run.replay.receive_turn(stored.turn)
    elif stored.status == types.CHECKPOINT_STATUS_PENDING:
        yield from run.park(wire.Wait(kind=kind, name=name))
    else:
        yield from run.start(stored.ended_at_ms)
        yield from run.record(wire.StepResult(kind=kind, name=name, after_turn=after_turn))


def _new_sleep(name: str, duration: Duration | datetime) -> wire.Wait:
    wait = wire.Wait(kind=types.CHECKPOINT_KIND_SLEEP, name=name)
    if not isinstance(duration, datetime):
        wait.duration_ms = _parse_remaining_ms(duration)
    elif duration.utcoffset() is None:
        raise ValueError(
            f"sleep {name!r} needs a datetime with a time zone, such as datetime.now(UTC)"
        )
    else:
        wait.until_at_ms = max(1, round(duration.timestamp() * 1_000))
    return wait


def _parse_remaining_ms(duration: Duration) -> int:
    """Parse a duration that may be the time until a moment that has passed."""
    return durations.parse_ms(
        max(duration, timedelta()) if isinstance(duration, timedelta) else duration
    )


def compensate_on_cancel(run: DurableRun, timeout: Duration) -> Routine[None]:
    if (
        run.saves_outcomes
        and run.replay.find(types.CHECKPOINT_KIND_COMPENSATION, COMPENSATION) is None
    ):
        duration_ms = max(1, run.checked(durations.parse_ms, timeout))
        run.check()
        with run.replay.running():
            yield from run.save(
                wire.StepResult(
                    kind=types.CHECKPOINT_KIND_COMPENSATION,
                    name=COMPENSATION,
                    duration_ms=duration_ms,
                )
            )


def receive(
    run: DurableRun,
    kind: types.CheckpointKind,
    name: str,
    value_types: Mapping[str, Any],
    timeout: Duration | None,
) -> Routine[Received | None]:
    """Return the first signal or message with one of the names in `value_types`, or None after the
    timeout.
    """
    run.forbid_in_step(name)
    replay, after_turn = run.replay, run.reserve(_METHODS[kind], name)
    stored = replay.find(kind, name)
    if stored is not None and stored.turn:
        yield from replay.receive_turn(stored.turn)
        if (sent := replay.inbox.get(stored.sequence)) is None:
            return None
        value_type = value_types.get(stored.signal, Any)
        value = run.decode_again(_subject(sent), sent.value, sent.content_type, value_type)
        return Received(stored.signal, run.with_stable_sets(value, value_type))
    outcome = wire.StepResult(kind=kind, name=name, after_turn=after_turn)
    while (sequence := _first_available(run, kind, value_types, stored)) is not None:
        sent = replay.inbox[sequence]
        is_message = sent.kind == types.CHECKPOINT_KIND_MESSAGE
        yield from run.start(sent.created_at_ms, exclusive=is_message)
        with run.lock:
            was_received = sequence in run.received
            run.received.add(sequence)
        if sequence not in replay.inbox or (was_received and is_message):
            continue  # Another branch was first.
        signal = sent.signal or sent.name
        try:
            value = _codec.decode(
                sent.value, sent.content_type, value_types[signal], run.attempt.definition.app.codec
            )
        except errors.PayloadInvalid as error:
            problem = errors.PayloadInvalid(error.path, f"{_subject(sent)}: {error.message}")
            if was_received or not run.saves_outcomes:
                raise run.permanent(problem) from error
            yield from _set_aside(run, sequence, problem)
            continue
        if was_received:
            run.warn(
                f"wait {name!r} received the signal {signal!r}, which an earlier wait had already returned. A signal "
                "has one permanent value. For an event that can happen again, send messages and use job.receive()."
            )
        outcome.signal, outcome.sequence, outcome.message_id = (
            signal,
            sequence,
            sent.name if is_message else "",
        )
        yield from run.record(outcome)
        return Received(signal, run.with_stable_sets(value, value_types[signal]))
    if stored is None or stored.status != types.CHECKPOINT_STATUS_TIMED_OUT:
        yield from run.park(
            run.checked(_new_wait, run, kind, name, list(value_types), None if stored else timeout)
        )
    outcome.status = types.CHECKPOINT_STATUS_TIMED_OUT
    yield from run.start(stored.due_at_ms if stored else 0)
    yield from run.record(outcome)
    return None


def _first_available(
    run: DurableRun,
    kind: types.CheckpointKind,
    names: Mapping[str, Any],
    stored: types.Checkpoint | None,
) -> int | None:
    """Return the sequence number of the oldest signal or message that arrived in time for a
    wait.
    """
    if kind == types.CHECKPOINT_KIND_SIGNAL_WAIT:
        # The broker decides whether a signal was in time.
        if (
            stored is not None
            and stored.status == types.CHECKPOINT_STATUS_TIMED_OUT
            and not run.replay.is_stub
        ):
            return None
        stored = None
    for sequence, sent in tuple(run.replay.inbox.items()):
        if sent.kind == types.CHECKPOINT_KIND_SIGNAL:
            is_match = kind != types.CHECKPOINT_KIND_MESSAGE_WAIT and sent.name in names
        else:
            is_unread = (
                sent.status == types.CHECKPOINT_STATUS_PENDING and sequence not in run.received
            )
            is_match = (
                kind != types.CHECKPOINT_KIND_SIGNAL_WAIT and is_unread and sent.signal in names
            )
        if is_match and not (stored is not None and 0 < stored.due_at_ms < sent.created_at_ms):
            return sequence
    return None


def _new_wait(
    run: DurableRun,
    kind: types.CheckpointKind,
    name: str,
    signals: list[str],
    timeout: Duration | None,
) -> wire.Wait:
    if not 0 < len(signals) <= MAX_SIGNALS:
        raise ValueError(
            f"wait {name!r} needs from 1 to {MAX_SIGNALS} names of signals or messages, got {len(signals)}"
        )
    for signal in signals:
        run.check_name(signal, f"the signal or message of wait {name!r}")
    wait = wire.Wait(
        kind=kind, name=name, duration_ms=None if timeout is None else _parse_remaining_ms(timeout)
    )
    if kind == types.CHECKPOINT_KIND_SIGNAL_WAIT:
        wait.signal = signals[0]
    else:
        wait.signals.extend(signals)
    return wait


def _set_aside(run: DurableRun, sequence: int, problem: errors.PayloadInvalid) -> Routine[None]:
    sent = run.replay.inbox.pop(sequence)
    error = types.JobError(type="PayloadInvalid", message=str(problem))
    with run.replay.running(is_work=False):
        yield from run.save(
            wire.StepResult(kind=sent.kind, name=sent.name, sequence=sequence, error=error)
        )
    run.warn(
        f"{problem.message} (at {problem.path}). It was set aside, and the job is still waiting. Send it again with a valid value."
    )


def _subject(sent: types.Checkpoint) -> str:
    return (
        f"the value of message {sent.signal!r}"
        if sent.signal
        else f"the value of signal {sent.name!r}"
    )
