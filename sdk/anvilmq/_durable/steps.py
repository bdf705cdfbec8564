"""Runs a step of a durable handler, retries it, and saves its result or its last failure."""

import asyncio
import contextlib
import contextvars
import functools
import inspect
import logging
import time
import zlib
from collections.abc import Callable, Generator, Iterator
from concurrent import futures
from typing import Any, Final, NamedTuple, cast

from anvilmq import durations, options
from anvilmq._durable import arguments, saved_failures, step_types, step_values
from anvilmq._durable.branches import IN_STEP
from anvilmq._durable.run import LAST_TRY_NEXT, DurableRun
from anvilmq._jobs import error_reports, retry_rules, step_timeouts
from anvilmq._jobs.attempts import Attempt
from anvilmq._transport import threads
from anvilmq._transport.clock import ManualClock
from anvilmq._transport.iothread import Reply
from anvilmq._transport.routines import Routine
from anvilmq.options import StepOptions
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1 import worker_service_pb2 as wire

MAX_HELD_BACKOFF_MS: Final = 2_000
"""A longer backoff suspends the job instead of holding its worker slot."""
GROUP_STOP_S: Final = 30.0
"""How long the job of a group waits for a sync step's function after the step's timeout."""
_MIN_EXTENSION_S: Final = 0.1

_log: Final = logging.getLogger("anvilmq.worker")


class CurrentStep(NamedTuple):
    """The step whose function is running, and the number of its try."""

    attempt: Attempt
    name: str
    number: int
    max_tries: int
    is_nested: bool = False


class StepCall:
    """One call of `Job.step`."""

    def __init__(
        self,
        run: DurableRun,
        step: str | StepOptions,
        fn: Callable[..., Any],
        args: Any,
        kwargs: Any,
    ) -> None:
        self._run, self._replay = run, run.replay
        self._options = step if isinstance(step, StepOptions) else None
        self._name = name = step.name if isinstance(step, StepOptions) else step
        self._result_type = run.checked(step_types.return_type, fn, args, kwargs, name)
        self._call = functools.partial(fn, *args, **kwargs)
        self._after_turn = run.reserve("step", name)
        self._failure_name = _failure_name(name, run.rounds.get(name, 0))
        run.reach(self._failure_name)
        self._arguments_hash = arguments.hash_of_step(fn, args, kwargs)
        # An exception in a nested step belongs to the outer one, which retries them both.
        self._is_nested = (outer := IN_STEP.get()) is not None and outer.attempt is run.attempt
        self._owns_failures = run.saves_outcomes and not self._is_nested

    def result(self) -> Routine[Any]:
        """Return the saved result, or raise the saved failure. Run the step first if it has
        neither.
        """
        run, replay, name = self._run, self._replay, self._name
        failure = replay.find(types.CHECKPOINT_KIND_STEP_FAILURE, self._failure_name)
        if failure is not None and failure.status == types.CHECKPOINT_STATUS_FAILED:
            run.check_arguments(failure.kind, failure.name, self._arguments_hash)
            replay.failures.add(failure.name, failure.turn, None)
            yield from replay.receive_turn(failure.turn)
            if kind := saved_failures.removed_class(failure):
                run.report_difference(
                    f"step {name!r} failed with {kind}, which no longer exists. Keep it as an alias."
                )
            raise self._failed(failure.turn, saved_failures.decode(name, failure, run.read_omitted))
        run.check_arguments(types.CHECKPOINT_KIND_STEP, name, self._arguments_hash)
        saved: types.Checkpoint | wire.StepResult | None = replay.find(
            types.CHECKPOINT_KIND_STEP, name
        )
        is_first = saved is None
        if saved is not None:
            yield from replay.receive_turn(saved.turn)
        elif failure is not None and failure.status == types.CHECKPOINT_STATUS_PENDING:
            return (yield from self._suspend())
        else:
            saved = yield from self._try_until_done(failure.tries if failure else 0)
        return (
            yield from step_values.decode(run, name, saved, self._result_type, is_first=is_first)
        )

    def _try_until_done(self, tries: int) -> Routine[wire.StepResult]:
        run, replay = self._run, self._replay
        policy = run.default_policy
        if self._options is not None:
            policy = run.checked(self._own_policy, self._options)
        if self._is_nested:
            run.check()
        else:
            yield from run.start()
        while True:
            tries += 1
            record, started = (
                wire.StepResult(name=self._name, abandoned=self._is_nested),
                time.monotonic(),
            )
            try:
                with replay.running():
                    try:
                        self._encode(record, (yield from self._try(tries, policy)))
                        error = None
                    except (Exception, asyncio.CancelledError) as raised:
                        error = self._owned(raised)
                        if error is None:
                            raise
                        self._describe_failure(record, error, tries, policy)
                    if self._owns_failures:
                        record.after_turn, record.duration_ms = (
                            self._after_turn,
                            round((time.monotonic() - started) * 1e3),
                        )
                        if record.status != types.CHECKPOINT_STATUS_PENDING:
                            record.turn = replay.reserve_turn()
                    final = self._final_error(record, error)
                    backoff_ms = yield from run.save(record)
                if isinstance(final, asyncio.CancelledError):
                    raise final
                yield from replay.receive_turn(record.turn)
            except BaseException:
                replay.end_turn(record.turn)
                raise
            if error is None:
                return record
            if final is not None:
                raise self._failed(record.turn, final)
            yield from self._back_off(backoff_ms, error)

    def _own_policy(self, step: StepOptions) -> types.JobPolicy:
        """Validate the step's options, and fill in its number of tries."""
        spec = types.JobSpec()
        if step != StepOptions(step.name):
            options.apply(spec, {"max_attempts": step.max_attempts, "backoff": step.backoff})
            if step.max_attempts is not None and step.max_attempts < 1:
                raise ValueError(
                    f"max_attempts of step {step.name!r}: must be at least 1, got {step.max_attempts}"
                )
            spec.policy.attempt_timeout_ms = (
                0 if step.timeout is None else max(1, durations.parse_ms(step.timeout))
            )
        spec.policy.max_attempts = step.max_attempts or self._run.attempt.delivery.max_attempts
        return spec.policy

    def _try(self, number: int, policy: types.JobPolicy) -> Routine[Any]:
        current = CurrentStep(self._run.attempt, self._name, number, policy.max_attempts)
        call = _Try(
            self._run,
            self._call,
            self._name,
            policy.attempt_timeout_ms / 1_000 or None,
            self._run.compensation_left_s(),
        )
        token = IN_STEP.set(
            IN_STEP.get()._replace(name=self._name, is_nested=True) if self._is_nested else current
        )
        try:
            return (yield cast("Reply[Any]", call))
        finally:
            # A routine that is garbage collected is closed in another context.
            with contextlib.suppress(ValueError):
                IN_STEP.reset(token)

    def _encode(self, record: wire.StepResult, value: object) -> None:
        record.value, record.content_type = step_values.encode(
            self._run, self._name, value, self._result_type, is_nested=self._is_nested
        )

    def _owned(self, error: BaseException) -> BaseException | None:
        """Return the error if it counts as a failed try of this step."""
        run = self._run
        if isinstance(error, Exception):
            # An interrupt can surface as any exception, for example from a connection that it
            # closed.
            if self._owns_failures:
                run.check()
                run.compensation_left_s()
            if not self._owns_failures or retry_rules.postponement(error) is not None:
                run.unreserve(self._name)
                if not self._is_nested:
                    run.leave_history()
                return None
        return (
            error
            if self._owns_failures and run.attempt.cause is None and not run.attempt.finished
            else None
        )

    def _describe_failure(
        self, record: wire.StepResult, error: BaseException, tries: int, policy: types.JobPolicy
    ) -> None:
        attempt = self._run.attempt
        is_last = (
            tries >= policy.max_attempts
            or isinstance(error, asyncio.CancelledError)
            or retry_rules.is_non_retryable(attempt, error)
        )
        record.kind, record.name, record.tries = (
            types.CHECKPOINT_KIND_STEP_FAILURE,
            self._failure_name,
            tries,
        )
        record.status = (
            types.CHECKPOINT_STATUS_FAILED if is_last else types.CHECKPOINT_STATUS_PENDING
        )
        record.error.CopyFrom(error_reports.describe(error))
        record.value = LAST_TRY_NEXT if tries + 1 == policy.max_attempts else b""
        if (delay_ms := retry_rules.requested_delay_ms(error)) is not None:
            record.backoff.CopyFrom(
                types.Backoff(kind=types.BACKOFF_KIND_FIXED, delay_ms=delay_ms, jitter=0)
            )
        elif policy.HasField("backoff"):
            record.backoff.CopyFrom(policy.backoff)
        if not isinstance(error, asyncio.CancelledError):
            subject = f"{attempt.delivery.queue}/{attempt.delivery.name} step {self._name!r}"
            _log.warning(
                "step_failed: %s, try %d of %d: %s: %s", subject, tries, policy.max_attempts, record.error.type,
                record.error.message, extra={"job_id": attempt.job_id},
            )  # fmt: skip

    def _final_error(
        self, record: wire.StepResult, error: BaseException | None
    ) -> BaseException | None:
        """If the step has failed permanently, add the exception to the record, and return the one
        to raise.
        """
        if error is None or record.status != types.CHECKPOINT_STATUS_FAILED:
            return None
        if isinstance(error, Exception):
            record.value, raised = saved_failures.encode(
                self._name, error, record.error, self._run.read_omitted
            )
            return raised
        # The winner of a race cancels this step again in later runs, before its turn comes. The
        # timer of `asyncio.wait_for` does not, so the step then raises the TimeoutError that the
        # handler saw.
        timeout = TimeoutError("the handler cancelled this step")
        record.error.CopyFrom(error_reports.describe(timeout))
        record.value, _ = saved_failures.encode(
            self._name, timeout, record.error, self._run.read_omitted
        )
        self._replay.failures.add(record.name, record.turn, None)
        return error

    def _failed(self, turn: int, error: BaseException) -> BaseException:
        run = self._run
        self._replay.failures.add(self._failure_name, turn, error)
        run.rounds[self._name] = run.rounds.get(self._name, 0) + 1
        run.unreserve(self._name)
        return error

    def _back_off(self, delay_ms: int, error: BaseException) -> Routine[None]:
        attempt = self._run.attempt
        # `attempt_timeout` must not have to cover all of the tries, and a test's clock moves only
        # between runs.
        can_hold = not attempt.delivery.attempt_timeout_ms and not isinstance(
            attempt.definition.app.client.clock, ManualClock
        )
        if delay_ms > (MAX_HELD_BACKOFF_MS if can_hold else 0):
            self._replay.failed_try = error
            yield from self._suspend()
        with self._replay.running():
            yield cast("Reply[None]", _Pause(delay_ms / 1_000))
        self._run.check()

    def _suspend(self) -> Routine[Any]:
        return self._run.park(
            wire.Wait(kind=types.CHECKPOINT_KIND_STEP_FAILURE, name=self._failure_name)
        )


class _Try(NamedTuple):
    """Calls a step's function in the way that suits the handler, like a `Reply`."""

    run: DurableRun
    call: Callable[[], Any]
    name: str
    timeout_s: float | None
    compensation_left_s: float | None

    def __await__(self) -> Generator[Any, None, Any]:
        return (self._with_middleware() if self.run.middleware else self._call_async()).__await__()

    def result(self) -> Any:
        with contextlib.ExitStack() as stack:
            for middleware in self.run.middleware:
                stack.enter_context(middleware.step_try(self.run.job, self.name))
            return self._call_sync()

    async def _with_middleware(self) -> Any:
        async with contextlib.AsyncExitStack() as stack:
            for middleware in self.run.middleware:
                await stack.enter_async_context(middleware.step_try_async(self.run.job, self.name))
            return await self._call_async()

    def _call_sync(self) -> Any:
        if self.timeout_s is None:
            return self.call()
        extensions = _Extensions(self.run.attempt)
        timed_try = step_timeouts.TimedTry()
        with step_timeouts.CURRENT.set((*step_timeouts.CURRENT.get(), timed_try)):
            context = contextvars.copy_context()
        future = threads.call_in_thread(functools.partial(context.run, self.call))
        wait_s = self.timeout_s
        while wait_s and not future.done():
            with contextlib.suppress(futures.TimeoutError):
                return future.result(wait_s)
            wait_s = extensions.take_s()
        if future.done():
            return future.result()
        timed_try.has_timed_out = True
        if self.run.attempt.delivery.group_id:
            # The function must not still be running when the group's next job starts.
            with contextlib.suppress(Exception, asyncio.CancelledError):
                value = future.result(GROUP_STOP_S)
                if not timed_try.has_seen_timeout:
                    return value
        raise self._timed_out()

    async def _call_async(self) -> Any:
        if not inspect.isawaitable(value := self.call()):
            return value
        if not self.timeout_s and not self.compensation_left_s:
            return await value
        try:
            async with asyncio.timeout(self.compensation_left_s or None) as timer:
                with self._expiring(timer):
                    return await value
        except TimeoutError as error:
            if timer.expired():
                raise self._timed_out() from error
            raise

    @contextlib.contextmanager
    def _expiring(self, timer: asyncio.Timeout) -> Iterator[None]:
        """Make the timer expire when the step's own timeout and its extensions have passed."""
        if self.timeout_s is None:
            yield
            return
        loop = asyncio.get_running_loop()
        extensions = _Extensions(self.run.attempt)
        handle: asyncio.Handle

        def extend_or_expire() -> None:
            nonlocal handle
            if extension_s := extensions.take_s():
                handle = loop.call_later(extension_s, extend_or_expire)
            elif not timer.expired():
                timer.reschedule(loop.time())

        handle = loop.call_later(self.timeout_s, extend_or_expire)
        try:
            yield
        finally:
            handle.cancel()

    def _timed_out(self) -> TimeoutError:
        return TimeoutError(f"step {self.name!r} did not finish within its timeout")


class _Extensions:
    """Gives a try back the time that it has spent waiting for the broker (rule 1.24)."""

    def __init__(self, attempt: Attempt) -> None:
        self._waiting_time = attempt.measure_waiting()
        self._granted_until_s = self._waiting_time.total_s()

    def take_s(self) -> float:
        """Return how much longer the try may run, or 0 if it has timed out."""
        extension_s = max(0.0, self._waiting_time.total_s() - self._granted_until_s)
        if self._waiting_time.is_waiting:
            extension_s = max(extension_s, _MIN_EXTENSION_S)
        self._granted_until_s += extension_s
        return extension_s


class _Pause(NamedTuple):
    """Waits in the way that suits the handler, like a `Reply`."""

    seconds: float

    def __await__(self) -> Generator[Any]:
        return asyncio.sleep(self.seconds).__await__()

    def result(self) -> None:
        time.sleep(self.seconds)


def _failure_name(name: str, earlier_failures: int) -> str:
    """Return a distinct name for each time that a handler uses a step's name again after a
    failure.
    """
    if not earlier_failures:
        return name
    encoded = name.encode()
    stem = (
        name
        if len(encoded) <= 110
        else f"{encoded[:100].decode(errors='ignore')}~{zlib.crc32(encoded):08x}"
    )
    return f"{stem} (round {earlier_failures + 1})"
