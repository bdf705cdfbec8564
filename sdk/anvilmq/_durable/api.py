"""The methods of `Job` that save a handler's progress and suspend it."""

import inspect
import threading
from collections.abc import Awaitable, Callable, Iterable, Mapping
from datetime import datetime
from typing import Any, Final, cast, overload

from anvilmq._durable import calls, patches, waits
from anvilmq._durable.run import DurableRun
from anvilmq._durable.steps import StepCall
from anvilmq._durable.waits import Received
from anvilmq._jobs.attempts import Attempt
from anvilmq._jobs.flow_calls import CalledFlow
from anvilmq._jobs.specs import Spec
from anvilmq._transport.iothread import forbid_on_loop
from anvilmq._transport.routines import Routine, drive, drive_sync
from anvilmq.durations import Duration
from anvilmq.options import StepOptions
from anvilmq_proto.v1 import types_pb2 as types

_run_lock: Final = threading.Lock()


class DurableCalls:
    __slots__ = ("_attempt",)
    _attempt: Attempt

    def check(self) -> None:
        raise NotImplementedError

    @overload
    async def step[**P, T](
        self,
        name: str | StepOptions,
        fn: Callable[P, Awaitable[T]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> T: ...
    @overload
    async def step[**P, T](
        self, name: str | StepOptions, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T: ...
    async def step(
        self, name: str | StepOptions, fn: Callable[..., Any], /, *args: Any, **kwargs: Any
    ) -> Any:
        """Call `fn(*args, **kwargs)` and save its result, or return the result saved earlier.

        The result is durable when this returns. If the worker crashes before then, the step runs
        again, so pass an idempotency key to any system that supports one.

        If the function raises, it is tried again with the job's `max_attempts` and backoff. Its
        last exception is saved, and every later run gets an exception of the same class. If the
        handler does not catch it, the job fails.

        Args:
            name: A name of up to 128 bytes that is unique within the job. In a loop, include the
                item's key. Pass `StepOptions` instead to give the step its own retry policy or a
                timeout.
            fn: The function to call. Its result is awaited if it is awaitable.
            *args: Positional arguments for `fn`.
            **kwargs: Keyword arguments for `fn`.

        Returns:
            The saved result, decoded to the return annotation of `fn`. Without an annotation, it is
            plain JSON data.

        Raises:
            StepFailed: The step failed with an exception that cannot be rebuilt in later runs.
            ValueError: The name is invalid, or this run has already used it.
            PayloadInvalid: The result does not match the annotation. The step is saved, and does
                not run again. Nested steps and handlers with `strict=False` also get this error if
                the result cannot be encoded, which otherwise holds the job.
            PayloadTooLarge: The result exceeds 256 KiB.
            CheckpointLimit: The job has reached 2,500 checkpoints or 2 MiB.
        """
        return await drive(StepCall(self._run, name, fn, args, kwargs).result())

    def step_sync[**P, T](
        self, name: str | StepOptions, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Blocking version of `step`, for code that is not running in an event loop."""
        run = self._blocking("step")
        if inspect.iscoroutinefunction(fn):
            raise run.permanent(
                TypeError(f"step {name!r} is an async function. Use `await job.step()` for it.")
            )
        return cast("T", drive_sync(StepCall(run, name, fn, args, kwargs).result()))

    async def sleep(self, name: str, duration: Duration | datetime) -> None:
        """Suspend the job for a while, without holding a worker slot or using an attempt.

        The handler then runs again from the top, and this call returns immediately.

        Args:
            name: A name that is unique within the job.
            duration: How long to sleep, such as "7d", or the time at which to continue. Only the
                first run that gets here uses it. A time in the past ends the sleep immediately.
        """
        await drive(waits.sleep(self._run, name, duration))

    def sleep_sync(self, name: str, duration: Duration | datetime) -> None:
        """Blocking version of `sleep`, for code that is not running in an event loop."""
        drive_sync(waits.sleep(self._blocking("sleep"), name, duration))

    @overload
    async def wait_for_signal(
        self, signal: str, *, timeout: Duration | None = None, name: str = ""
    ) -> Any: ...
    @overload
    async def wait_for_signal[T](
        self, signal: str, value_type: type[T], *, timeout: Duration | None = None, name: str = ""
    ) -> T | None: ...
    async def wait_for_signal(
        self, signal: str, value_type: Any = Any, *, timeout: Duration | None = None, name: str = ""
    ) -> Any:
        """Suspend the job until it has received a signal.

        A signal that arrived earlier is returned immediately.

        A signal has one permanent value. For an event that can happen more than once, use
        `receive`.

        Args:
            signal: The name that the sender passes to `Anvil.signal` or `anvilmq job signal`.
            value_type: The type to decode the signal's value to. A value of another type is skipped
                with a warning, and the wait continues.
            timeout: How long to wait, or None for no limit.
            name: A name that is unique within the job. It defaults to `signal`, so set it to wait
                again after a timeout.

        Returns:
            The signal's value, or None after a timeout. A signal that was sent without a value is
            True.
        """
        return await drive(
            _value(
                self._run,
                types.CHECKPOINT_KIND_SIGNAL_WAIT,
                name or signal,
                {signal: value_type},
                timeout,
            )
        )

    @overload
    def wait_for_signal_sync(
        self, signal: str, *, timeout: Duration | None = None, name: str = ""
    ) -> Any: ...
    @overload
    def wait_for_signal_sync[T](
        self, signal: str, value_type: type[T], *, timeout: Duration | None = None, name: str = ""
    ) -> T | None: ...
    def wait_for_signal_sync(
        self, signal: str, value_type: Any = Any, *, timeout: Duration | None = None, name: str = ""
    ) -> Any:
        """Blocking version of `wait_for_signal`, for code that is not running in an event loop."""
        run = self._blocking("wait_for_signal")
        return drive_sync(
            _value(
                run,
                types.CHECKPOINT_KIND_SIGNAL_WAIT,
                name or signal,
                {signal: value_type},
                timeout,
            )
        )

    @overload
    async def receive(self, name: str, message: str, *, timeout: Duration | None = None) -> Any: ...
    @overload
    async def receive[T](
        self, name: str, message: str, value_type: type[T], *, timeout: Duration | None = None
    ) -> T | None: ...
    async def receive(
        self, name: str, message: str, value_type: Any = Any, *, timeout: Duration | None = None
    ) -> Any:
        """Consume the oldest unread message with a given name. Suspend the job until there is one.

        Args:
            name: A name for this wait that is unique within the job. In a loop, include the index.
            message: The name that the sender passes to `Anvil.send` or `anvilmq job send`.
            value_type: The type to decode the message's value to. A value of another type is
                skipped with a warning, and the wait continues.
            timeout: How long to wait, or None for no limit.

        Returns:
            The message's value, or None after a timeout. A message that was sent without a value is
            True.
        """
        return await drive(
            _value(
                self._run, types.CHECKPOINT_KIND_MESSAGE_WAIT, name, {message: value_type}, timeout
            )
        )

    @overload
    def receive_sync(self, name: str, message: str, *, timeout: Duration | None = None) -> Any: ...
    @overload
    def receive_sync[T](
        self, name: str, message: str, value_type: type[T], *, timeout: Duration | None = None
    ) -> T | None: ...
    def receive_sync(
        self, name: str, message: str, value_type: Any = Any, *, timeout: Duration | None = None
    ) -> Any:
        """Blocking version of `receive`, for code that is not running in an event loop."""
        run = self._blocking("receive")
        return drive_sync(
            _value(run, types.CHECKPOINT_KIND_MESSAGE_WAIT, name, {message: value_type}, timeout)
        )

    async def wait_for_any(
        self,
        name: str,
        signals: Iterable[str] | Mapping[str, Any],
        *,
        timeout: Duration | None = None,
    ) -> Received | None:
        """Suspend the job until it has one of several signals or messages.

        The one that arrived first is returned.

        Args:
            name: A name for this wait that is unique within the job.
            signals: Up to 32 names of signals or messages, or a mapping from each name to the type
                of its value.
            timeout: How long to wait, or None for no limit.

        Returns:
            The name and value, or None after a timeout. If it is a message, the wait consumes it.
        """
        return await drive(_any(self._run, name, signals, timeout))

    def wait_for_any_sync(
        self,
        name: str,
        signals: Iterable[str] | Mapping[str, Any],
        *,
        timeout: Duration | None = None,
    ) -> Received | None:
        """Blocking version of `wait_for_any`, for code that is not running in an event loop."""
        return drive_sync(_any(self._blocking("wait_for_any"), name, signals, timeout))

    @overload
    async def call[T](self, name: str, spec: Spec[T]) -> T: ...

    @overload
    async def call(self, name: str, spec: CalledFlow) -> Any: ...

    async def call(self, name: str, spec: Spec[Any] | CalledFlow) -> Any:
        """Add a child job once, suspend this job until it has finished, and return its result.

        Args:
            name: A name that is unique within the job. It becomes the child's key.
            spec: The job, tree of jobs, `Graph` or `Template` to run.

        Raises:
            JobFailed: The child failed.
            JobCancelled: The child was cancelled.
            JobNotFound: The child was deleted.
            InvalidArgument: The child is in this job's own group, where it could never start.
        """
        return await drive(calls.call(self._run, name, spec))

    @overload
    def call_sync[T](self, name: str, spec: Spec[T]) -> T: ...

    @overload
    def call_sync(self, name: str, spec: CalledFlow) -> Any: ...

    def call_sync(self, name: str, spec: Spec[Any] | CalledFlow) -> Any:
        """Blocking version of `call`, for code that is not running in an event loop."""
        return drive_sync(calls.call(self._blocking("call"), name, spec))

    async def compensate_on_cancel(self, timeout: Duration = "1h") -> None:
        """Let this handler undo its work if the job is cancelled from now on.

        The handler then runs again, and the step or wait that it had reached raises
        `CancelRequested`. It can use more steps, waits and calls in an `except` or `finally` block.
        The job is cancelled when the handler ends.

        Args:
            timeout: The time limit for compensation. The job fails if it is exceeded.
        """
        await drive(waits.compensate_on_cancel(self._run, timeout))

    def compensate_on_cancel_sync(self, timeout: Duration = "1h") -> None:
        """Blocking version of `compensate_on_cancel`, for code outside an event loop."""
        drive_sync(waits.compensate_on_cancel(self._blocking("compensate_on_cancel"), timeout))

    async def patched(self, name: str) -> bool:
        """Return whether this job should use the new branch after a change to the handler's code.

        The result is saved with the job. It is False only for a job that passed this point before
        the change. Once it is True, a worker whose code lacks this call does not run the job, and
        sets it aside as a held job. Do not call it inside a step.

        Args:
            name: A name for the change. Within one job, every call with this name returns the same
                value, even in a loop.
        """
        return await drive(patches.patched(self._run, name))

    def patched_sync(self, name: str) -> bool:
        """Blocking version of `patched`, for code that is not running in an event loop."""
        return drive_sync(patches.patched(self._blocking("patched"), name))

    async def deprecate_patch(self, name: str) -> None:
        """Take the place of `patched` once the old code is removed.

        A job that still needs that code is held.

        Remove this call when the jobs for which `patched` returned True have finished.

        Args:
            name: The name that was passed to `patched`.
        """
        await drive(patches.patched(self._run, name, deprecated=True))

    def deprecate_patch_sync(self, name: str) -> None:
        """Blocking version of `deprecate_patch`, for code that is not running in an event loop."""
        drive_sync(patches.patched(self._blocking("deprecate_patch"), name, deprecated=True))

    @property
    def replaying(self) -> bool:
        """Whether an earlier run of this job got further than this point.

        Use it only to skip a log line.
        """
        return self._run.replay.is_repeating

    @property
    def _run(self) -> DurableRun:
        attempt = self._attempt
        if attempt.run is None:
            with _run_lock:
                attempt.run = attempt.run or DurableRun(attempt, self)
        return cast("DurableRun", attempt.run)

    def _blocking(self, method: str) -> DurableRun:
        self._run.checked(forbid_on_loop, method)
        return self._run


def _value(
    run: DurableRun,
    kind: types.CheckpointKind,
    name: str,
    value_types: Mapping[str, Any],
    timeout: Duration | None,
) -> Routine[Any]:
    received = yield from waits.receive(run, kind, name, value_types, timeout)
    return None if received is None else received.value


def _any(
    run: DurableRun, name: str, signals: Iterable[str] | Mapping[str, Any], timeout: Duration | None
) -> Routine[Received | None]:
    if isinstance(signals, str):
        raise run.permanent(TypeError(f"signals: must be a list of names, such as [{signals!r}]"))
    value_types = signals if isinstance(signals, Mapping) else dict.fromkeys(signals, Any)
    return waits.receive(run, types.CHECKPOINT_KIND_ANY_WAIT, name, value_types, timeout)
