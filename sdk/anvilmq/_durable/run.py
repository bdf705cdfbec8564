"""The rules that a durable handler's steps, waits and calls have in common."""

import asyncio
import functools
import logging
import sys
import threading
from collections.abc import Callable, Sequence
from typing import Any, Final, NoReturn

import msgspec

from anvilmq import _codec, errors
from anvilmq._codec.option_values import storable_text
from anvilmq._durable import set_order
from anvilmq._durable.arguments import Moves
from anvilmq._durable.branches import IN_STEP
from anvilmq._durable.replay import Replay
from anvilmq._durable.transactions import Transactions
from anvilmq._jobs.attempts import Attempt
from anvilmq._transport.routines import Routine
from anvilmq.outcomes import CancelRequested, HandlerFailed, Release, Retry, Suspended
from anvilmq_common.jobs import UNAVAILABLE
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1 import worker_service_pb2 as wire

MAX_NAME_BYTES: Final = 128
COMPENSATION: Final = "compensation"
PERMANENT_ERRORS: Final = (
    errors.InvalidArgument,
    errors.CheckpointLimit,
    errors.FlowTooDeep,
    errors.FlowTooLarge,
)
LAST_TRY_NEXT: Final = b"last"
"""The value of a failed try that only one more can follow."""
_MAX_CALLS_STOP_MS: Final = 300_000
# The orders of sets are saved as patches with these names, because no later run has to reach those.
_PAYLOAD_ORDER: Final = "order of the payload's sets"
_SORTED_SETS: Final = "sorted sets"
_MAX_PAYLOAD_ORDER_BYTES: Final = 64 << 10

_log: Final = logging.getLogger("anvilmq.worker")


class DurableRun:
    """One run of a durable handler.

    Attributes:
        check: Raises Interrupted if the handler should stop.
        saves_outcomes: Whether failures, turns and messages are saved. A stub saves none.
        received: The sequence numbers of the signals and messages that waits have returned or set
            aside.
        rounds: How often each step has failed under the same name, which the handler can use again
            after a failure.
        calls: The state of the run's calls, once it has made one.
        decisions: The decision of each patch that the run has reached.
        saved_patches: Those that it has saved, each with the exception that was being handled.
        transactions: Watches for steps that start inside a database transaction.
    """

    def __init__(self, attempt: Attempt, job: Any) -> None:
        self.attempt = attempt
        self.job = job
        self.middleware: Sequence[Any] = attempt.definition.app.middleware
        self.check: Callable[[], None] = job.check
        checkpoints = attempt.delivery.checkpoints
        self.replay = attempt.replay = attempt.replay or Replay(attempt, checkpoints, self.warn)
        self.saves_outcomes = not self.replay.is_stub
        self.received = {wait.sequence for wait in checkpoints if wait.turn and wait.sequence}
        self.rounds: dict[str, int] = {}
        self.calls: Any = None
        self.lock = threading.Lock()
        self._names: set[str] = set()
        self._required: dict[str, int] = {}
        self.decisions: dict[str, bytes] = {}
        self.saved_patches: dict[str, BaseException | None] = {}
        self.transactions = Transactions(self.replay, self.warn)
        self._hashes: dict[str, int] = {}
        self._moves = Moves(checkpoints)
        self.reach = self.replay.history.reach
        self._warnings: set[str] = set()
        self._order_names: set[str] = set()
        self._unsaved_orders: dict[str, Callable[[], bytes | None]] = {}
        if not self.replay.history.has_progress:
            self._save_order_later(_PAYLOAD_ORDER, self._describe_payload_order)

    @functools.cached_property
    def default_policy(self) -> types.JobPolicy:
        """The policy of the steps that have no options."""
        return types.JobPolicy(max_attempts=self.attempt.delivery.max_attempts)

    @functools.cached_property
    def retried(self) -> types.Checkpoint | None:
        """The failed tries of the step that this run is due to try again, if any."""
        failures = (
            old
            for old in self.attempt.delivery.checkpoints
            if old.tries and old.status == types.CHECKPOINT_STATUS_DONE
        )
        unfinished = (
            old
            for old in failures
            if not self.replay.find(types.CHECKPOINT_KIND_STEP, old.name.partition(" (round ")[0])
        )
        return max(
            (old for old in unfinished if not old.abandoned),
            key=lambda old: old.tries,
            default=None,
        )

    @property
    def is_last(self) -> bool:
        """Whether the failure that is being handled, or else the next one, would end the job."""
        replay, delivery, error = self.replay, self.attempt.delivery, sys.exception()
        if error is not None and error is replay.failed_try:
            return False
        if error is not None and replay.failures.caused(error) and not self.asks_for_retry(error):
            return True
        if error is None and self.attempt.definition.strict and self.retried:
            return self.retried.value == LAST_TRY_NEXT
        return delivery.attempt >= delivery.max_attempts

    def asks_for_retry(self, error: BaseException) -> bool:
        """Return whether the error requests another run. In a strict handler, a step's last try
        cannot.
        """
        if self.attempt.definition.strict and error in self.replay.failures:
            return False
        if isinstance(error, ExceptionGroup):
            return all(map(self.asks_for_retry, error.exceptions))
        return isinstance(error, Retry | Release | HandlerFailed)

    def warn(self, text: str) -> None:
        """Write a warning to the job's log and to the worker's, once in each run."""
        if text in self._warnings:
            return
        self._warnings.add(text)
        attempt = self.attempt
        attempt.reports.append_log(attempt, "warning", storable_text(text, 4 << 10))
        _log.warning(
            "durable_handler: %s/%s: %s",
            attempt.delivery.queue,
            attempt.delivery.name,
            text,
            extra={"job_id": attempt.job_id},
        )

    def permanent(self, error: Exception) -> Exception:
        """Mark an error that another attempt would only repeat."""
        self.attempt.codec_error = error
        self.leave_history()
        return error

    def leave_history(self) -> None:
        """Note that the handler sees something that is not saved, so its runs may differ from here
        on (rule 10.13).
        """
        self.replay.history.is_strict = False

    def checked[**P, T](self, check: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Call a function that checks how a method was used. A mistake fails the job without
        further attempts.
        """
        try:
            return check(*args, **kwargs)
        except (TypeError, ValueError, RuntimeError) as error:
            self.permanent(error)
            raise

    def check_name(self, name: object, field: str = "name") -> None:
        if not (
            isinstance(name, str)
            and name.isprintable()
            and 0 < len(name.encode()) <= MAX_NAME_BYTES
        ):
            message = (
                f"{field}: must be printable text of 1 to {MAX_NAME_BYTES} bytes, got {name!r:.200}"
            )
            raise self.permanent(ValueError(message))

    def reserve(self, method: str, name: str) -> int:
        """Record that the run uses this name, and return the latest turn that the handler has
        seen.
        """
        self.check_name(name)
        with self.lock:
            is_new = name not in self._names
            self._names.add(name)
        if not is_new:
            message = f'name: {name!r} has already been used in this run. In a loop, add the key of the item: f"{name}-{{item.id}}"'
            raise self.permanent(ValueError(message))
        self.reach(name)
        replay = self.replay
        replay.failures.acted_on = max(replay.failures.acted_on, replay.seen)
        if replay.history.is_strict and replay.is_ordered:
            self._required[name] = replay.seen
        return replay.seen

    def check_arguments(self, kind: types.CheckpointKind, name: str, arguments_hash: int) -> None:
        """Keep this hash for the step or call, and hold the job if an item has changed its name."""
        # A codec may keep values secret from the broker, where a hash would let them be guessed.
        if not arguments_hash or self.attempt.definition.app.codec is not None:
            return
        self._hashes[name] = arguments_hash
        if moved := self._moves.note(kind, name, arguments_hash):
            saved_name, new_name = moved
            self.report_difference(
                f"{new_name!r} has the arguments that an earlier run gave to {saved_name!r}, so an item could run twice, "
                "be skipped or get another's result. Restore their order for this job, and name new jobs' steps by the key of each item. "
                f"To accept that for this job instead, run `anvilmq job continue {self.attempt.job_id}`."
            )

    def unreserve(self, name: str) -> None:
        """Allow the name to be used again, because its step failed."""
        self._names.discard(name)

    def forbid_in_step(self, name: str, action: str = "suspend the job") -> None:
        if (step := IN_STEP.get()) is not None and step.attempt is self.attempt:
            message = f"{name!r} cannot {action} inside step {step.name!r}. Move it before or after that step."
            raise self.permanent(RuntimeError(message))

    def decode(self, subject: str, data: bytes, content_type: str, value_type: Any) -> Any:
        try:
            return _codec.decode(data, content_type, value_type, self.attempt.definition.app.codec)
        except errors.PayloadInvalid as error:
            raise self.permanent(
                errors.PayloadInvalid(error.path, f"{subject}: {error.message}")
            ) from error

    def decode_again(self, subject: str, data: bytes, content_type: str, value_type: Any) -> Any:
        """Decode a value that an earlier run has used. Hold the job if this code cannot."""
        try:
            return _codec.decode(data, content_type, value_type, self.attempt.definition.app.codec)
        except Exception as error:  # noqa: BLE001 - a type's own validation can raise anything
            self.replay.hold(
                f"this code cannot decode {subject}. Deploy a type that accepts the saved value: {error}"
            )

    def decode_result(
        self, subject: str, data: bytes, content_type: str, value_type: Any, *, is_first: bool
    ) -> Routine[Any]:
        """Decode the result of a step or call. If the first run to see it could not, later runs
        raise that error too.
        """
        try:
            result = self.decode(subject, data, content_type, value_type)
        except Exception:
            # A skipped patch records that no run has used the value, and any worker can still run
            # the job.
            kind, name = (
                types.CHECKPOINT_KIND_PATCH,
                storable_text(f"decode {subject}", MAX_NAME_BYTES),
            )
            if self.replay.find(kind, name) is None:
                # No deployment can decode an unavailable result, so a hold would never end.
                if not is_first and content_type != UNAVAILABLE:
                    return self.decode_again(subject, data, content_type, value_type)
                if self.saves_outcomes:
                    with self.replay.paused():
                        yield from self.save(wire.StepResult(kind=kind, name=name, value=b"false"))
            raise
        return self.with_stable_sets(result, value_type)

    def with_stable_sets(self, value: Any, value_type: Any) -> Any:
        """Fix the order of a saved value's sets, unless an earlier release has started the job."""
        if not set_order.may_have_sets(value_type):
            return value
        if self.replay.history.has_hashes:
            # A broker before 0.12 drops the hashes, so the next run would not sort the sets.
            self._save_order_later(_SORTED_SETS, lambda: b"sorted")
        elif self.replay.find(types.CHECKPOINT_KIND_PATCH, _SORTED_SETS) is None:
            return value
        return set_order.stable(value)

    def with_first_order(self, payload: Any) -> Any:
        """Give the payload's sets the order that they had in the job's first run."""
        saved = self.replay.find(types.CHECKPOINT_KIND_PATCH, _PAYLOAD_ORDER)
        if saved is None:
            return payload
        return set_order.restore(payload, msgspec.json.decode(saved.value))

    def _describe_payload_order(self) -> bytes | None:
        """Return the order of the payload's sets, if later runs need it."""
        definition, delivery = self.attempt.definition, self.attempt.delivery
        if not set_order.may_have_sets(definition.payload_type):
            return None
        # The handler may have changed its own copy. In one process, each copy has the same order.
        try:
            payload = _codec.decode(
                delivery.data, delivery.content_type, definition.payload_type, definition.app.codec
            )
            orders = set_order.describe(payload)
        except Exception:  # noqa: BLE001 - user code must not keep a finished step from being saved
            return None
        value = msgspec.json.encode(orders)
        if all(len(order) <= 1 for order in orders) or len(value) > _MAX_PAYLOAD_ORDER_BYTES:
            return None
        return value

    def _save_order_later(self, name: str, describe: Callable[[], bytes | None]) -> None:
        """Save an order with the next outcome or wait, which is the first that can depend on it."""
        is_saved = self.replay.find(types.CHECKPOINT_KIND_PATCH, name) is not None
        if self.saves_outcomes and not is_saved and name not in self._order_names:
            with self.lock:
                self._order_names.add(name)
                self._unsaved_orders[name] = describe

    def _take_unsaved_orders(self) -> list[wire.StepResult]:
        with self.lock:
            unsaved = self._unsaved_orders
            self._unsaved_orders = {}
        return [
            wire.StepResult(
                job_id=self.attempt.job_id,
                lease_token=self.attempt.token,
                kind=types.CHECKPOINT_KIND_PATCH,
                name=name,
                value=value,
            )
            for name, describe in unsaved.items()
            if (value := describe()) is not None
        ]

    def read_omitted(self, step: str, attribute: str) -> None:
        """React to the handler reading a part of a step's exception that was not saved."""
        self.report_difference(
            f"the handler read {attribute!r} from the error of step {step!r}, but that attribute was not saved. "
            "Read it inside the step, and raise an error that has the value."
        )

    def report_difference(self, text: str) -> None:
        """Hold a strict job whose replay differs from its first run. Any other job gets a
        warning.
        """
        if self.attempt.definition.strict and not self.replay.has_ended:
            self.replay.hold(text)
        self.warn(text)

    def start(
        self, order: int = 0, *, exclusive: bool = False, despite_cancel: bool = False
    ) -> Routine[None]:
        """Wait until the branch may do something new, or raise CancelRequested if it must not."""
        self.check_can_continue()
        if self.replay.owes_cancellation() and not despite_cancel:
            yield from self.park(None)
        yield from self.replay.start(order, exclusive=exclusive)
        self.check_can_continue()
        self.replay.check_reached()
        self.replay.has_advanced = True

    def park(self, wait: wire.Wait | None) -> Routine[NoReturn]:
        """Suspend the job for a wait, or raise CancelRequested."""
        self.check_can_continue()
        replay = self.replay
        if replay.compensation is not None and not replay.cancel_turn:
            self._stop_calls(replay.compensation)
        if wait is not None:
            self._annotate(wait)
            if not replay.cancelling:
                self.transactions.check_suspension()
        for order in self._take_unsaved_orders():
            with replay.paused():
                yield from self.save(order)
        yield from replay.park(wait)
        if replay.compensation is not None and not replay.compensation.turn:
            record = wire.StepResult(
                kind=types.CHECKPOINT_KIND_COMPENSATION, name=COMPENSATION, turn=replay.cancel_turn
            )
            with replay.running():
                yield from self.save(record)
        raise CancelRequested

    def save(self, record: wire.StepResult) -> Routine[int]:
        """Save an outcome, and return the backoff in milliseconds if it is a failed try."""
        attempt = self.attempt
        record.job_id, record.lease_token = attempt.job_id, attempt.token
        self._annotate(record)
        orders = self._take_unsaved_orders() if self._unsaved_orders else None
        try:
            with attempt.calling():
                if not orders:
                    return (yield attempt.reports.save_step(attempt, record)) or 0
                # All are sent before any wait, so that no other branch's outcome overtakes this.
                order_replies = [attempt.reports.save_step(attempt, order) for order in orders]
                reply = attempt.reports.save_step(attempt, record)
                for order_reply in order_replies:  # noqa: UP028 - an iterator has no `send`
                    yield order_reply
                return (yield reply) or 0
        except errors.AnvilError as error:
            is_permanent = isinstance(error, PERMANENT_ERRORS)
            if is_permanent and record.kind == types.CHECKPOINT_KIND_UNSPECIFIED:
                raise self.permanent(error) from None
            self.replay.abort(error, permanent=is_permanent)

    def _annotate(self, work: wire.StepResult | wire.Wait) -> None:
        """Add what later runs need in order to check that they take the same path."""
        if work.kind == types.CHECKPOINT_KIND_PATCH:
            return
        name = work.name
        if name in self._required:
            work.required_after_turn = self._required[name]
        if self.replay.history.has_hashes:
            work.arguments_hash = self._hashes.get(name, 0)

    def record(self, outcome: wire.StepResult) -> Routine[None]:
        """Save how a wait ended, and wait for its turn."""
        if self.saves_outcomes:
            with self.replay.new_turn() as outcome.turn:
                with self.replay.running():
                    yield from self.save(outcome)
                yield from self.replay.receive_turn(outcome.turn)

    def compensation_left_s(self) -> float | None:
        """Return the time that a cancelled job has left. End the run if it has none."""
        if (compensation := self.replay.compensation) is None:
            return None
        left_ms = compensation.due_at_ms - self.attempt.definition.app.client.clock.now_ms()
        if left_ms <= 0 or compensation.status == types.CHECKPOINT_STATUS_TIMED_OUT:
            error = TimeoutError(
                "the job was cancelled, and its compensation did not finish within its time limit"
            )
            self.replay.abort(error, permanent=True)
        return left_ms / 1_000

    @functools.cached_property
    def _unfinished_calls(self) -> list[str]:
        calls = (
            old
            for old in self.attempt.delivery.checkpoints
            if old.kind == types.CHECKPOINT_KIND_CALL
        )
        return [call.name for call in calls if call.status == types.CHECKPOINT_STATUS_PENDING]

    def _stop_calls(self, compensation: types.Checkpoint) -> None:
        """Suspend a strict job until its calls have been cancelled. Otherwise, name those that are
        still running.
        """
        if not (names := self._unfinished_calls):
            return
        definition, began_ms = self.attempt.definition, compensation.created_at_ms
        limit_ms = min(_MAX_CALLS_STOP_MS, (compensation.due_at_ms - began_ms) // 2)
        left_ms = began_ms + limit_ms - definition.app.client.clock.now_ms()
        if definition.strict and left_ms > 0:
            self.replay.waits = [
                wire.Wait(kind=types.CHECKPOINT_KIND_CALL, name=name) for name in names
            ]
            self.replay.cancel_calls_ms = left_ms
            self.replay.stop()
        self.warn(
            f"the job is compensating while these calls are still running: {', '.join(names[:10])}. "
            "Without strict=False, a handler cancels its calls first, and waits a limited time for them."
        )

    def check_can_continue(self) -> None:
        self.check()
        if self.replay.suspended:
            raise Suspended
        if self.attempt.finished:
            raise asyncio.CancelledError("the handler has already ended")
        self.compensation_left_s()
