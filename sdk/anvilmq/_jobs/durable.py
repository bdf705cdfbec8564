"""The methods of `Job` that save a handler's progress and suspend it."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import threading
import weakref
from collections.abc import Awaitable, Callable, Iterator
from contextvars import ContextVar
from typing import Any, Final, ParamSpec, TypeVar, cast, overload

from anvilmq import _codec, durations, errors
from anvilmq._codec import type_hints
from anvilmq._codec.checked import CheckedEncoder
from anvilmq._jobs import flow_calls
from anvilmq._jobs.attempts import Attempt
from anvilmq._jobs.replay import Replay
from anvilmq._jobs.specs import Spec, enqueuing, require_children
from anvilmq._transport.iothread import forbid_on_loop
from anvilmq._transport.routines import Routine, drive, drive_sync
from anvilmq.durations import Duration
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1 import worker_service_pb2 as wire

P = ParamSpec("P")
T = TypeVar("T")

MAX_NAME_BYTES: Final = 128
MAX_VALUE_BYTES: Final = 256 << 10
_PERMANENT_ERRORS: Final = (errors.InvalidArgument, errors.CheckpointLimit, errors.FlowTooDeep, errors.FlowTooLarge)

_CURRENT_STEP: Final[ContextVar[tuple[Attempt, str] | None]] = ContextVar("anvilmq_step", default=None)
_RETURN_TYPES: Final[weakref.WeakKeyDictionary[Any, Any]] = weakref.WeakKeyDictionary()
_replay_lock: Final = threading.Lock()


class DurableCalls:
    __slots__ = ("_attempt",)
    _attempt: Attempt

    def check(self) -> None:
        raise NotImplementedError

    @overload
    async def step(self, name: str, fn: Callable[P, Awaitable[T]], /, *args: P.args, **kwargs: P.kwargs) -> T: ...
    @overload
    async def step(self, name: str, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T: ...
    async def step(self, name: str, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Call `fn(*args, **kwargs)` and save its result, or return the result that an earlier run saved.

        The result is durable when this returns. If the worker crashes before then, the step runs again, so pass an
        idempotency key to any system that supports one. Exceptions are not saved.

        Args:
            name: A name of up to 128 bytes that is unique within the job. In a loop, include the index.
            fn: The function to call. Its result is awaited if it is awaitable.
            *args: Positional arguments for `fn`.
            **kwargs: Keyword arguments for `fn`.

        Returns:
            The saved result, decoded to the return annotation of `fn`. Without an annotation, it is plain JSON data.

        Raises:
            ValueError: The name is invalid, or this run has already used it.
            PayloadInvalid: The result cannot be encoded, or does not match the annotation.
            PayloadTooLarge: The result exceeds 256 KiB.
            CheckpointLimit: The job has reached 1,000 checkpoints or 512 KiB.
        """
        saved, result_type = self._begin_step(name, fn)
        if saved is None:
            with self._running_step(name):
                value = fn(*args, **kwargs)
                saved = await drive(self._save(name, await value if inspect.isawaitable(value) else value, result_type))
        return self._decode(f"the result of step {name!r}", saved.value, saved.content_type, result_type)

    def step_sync(self, name: str, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Blocking version of `step`, for code that is not running in an event loop."""
        self._checked(forbid_on_loop, "step")
        if inspect.iscoroutinefunction(fn):
            raise self._permanent(TypeError(f"step {name!r} is an async function. Use `await job.step()` for it."))
        saved, result_type = self._begin_step(name, fn)
        if saved is None:
            with self._running_step(name):
                saved = drive_sync(self._save(name, fn(*args, **kwargs), result_type))
        return cast("T", self._decode(f"the result of step {name!r}", saved.value, saved.content_type, result_type))

    async def sleep(self, name: str, duration: Duration) -> None:
        """Suspend the job for a while, without holding a worker slot or using an attempt.

        The handler then runs again from the top, and this call returns immediately.

        Args:
            name: A name that is unique within the job.
            duration: How long to sleep, such as "7d". It is measured from the first time that the job gets here.
        """
        await _after_siblings(self._sleep(name, duration))

    def sleep_sync(self, name: str, duration: Duration) -> None:
        """Blocking version of `sleep`, for code that is not running in an event loop."""
        self._checked(forbid_on_loop, "sleep")
        drive_sync(self._sleep(name, duration))

    @overload
    async def wait_for_signal(self, signal: str, *, timeout: Duration | None = None, name: str = "") -> Any: ...
    @overload
    async def wait_for_signal(
        self, signal: str, value_type: type[T], *, timeout: Duration | None = None, name: str = ""
    ) -> T | None: ...
    async def wait_for_signal(
        self, signal: str, value_type: Any = Any, *, timeout: Duration | None = None, name: str = ""
    ) -> Any:
        """Suspend the job until it has received a signal. A signal that arrived earlier is returned immediately.

        Args:
            signal: The name that the sender passes to `Anvil.signal` or `anvilmq job signal`.
            value_type: The type to decode the signal's value to.
            timeout: How long to wait, or None for no limit.
            name: A name that is unique within the job. It defaults to `signal`, so set it to wait again after a timeout.

        Returns:
            The signal's value, or None after a timeout. A signal that was sent without a value is True.

        Raises:
            PayloadInvalid: The value does not match `value_type`.
        """
        return await _after_siblings(self._wait_for_signal(signal, value_type, timeout, name or signal))

    @overload
    def wait_for_signal_sync(self, signal: str, *, timeout: Duration | None = None, name: str = "") -> Any: ...
    @overload
    def wait_for_signal_sync(
        self, signal: str, value_type: type[T], *, timeout: Duration | None = None, name: str = ""
    ) -> T | None: ...
    def wait_for_signal_sync(
        self, signal: str, value_type: Any = Any, *, timeout: Duration | None = None, name: str = ""
    ) -> Any:
        """Blocking version of `wait_for_signal`, for code that is not running in an event loop."""
        self._checked(forbid_on_loop, "wait_for_signal")
        return drive_sync(self._wait_for_signal(signal, value_type, timeout, name or signal))

    async def call(self, name: str, spec: Spec[T]) -> T:
        """Add a child job once, suspend this job until the child has finished, and return the child's result.

        Args:
            name: A name that is unique within the job. It becomes the child's key.
            spec: The job or tree of jobs to run.

        Raises:
            JobFailed: The child failed.
            JobCancelled: The child was cancelled.
            JobNotFound: The child was deleted.
            InvalidArgument: The child is in this job's own group, where it could never start.
        """
        return await _after_siblings(self._call(name, spec))

    def call_sync(self, name: str, spec: Spec[T]) -> T:
        """Blocking version of `call`, for code that is not running in an event loop."""
        self._checked(forbid_on_loop, "call")
        return drive_sync(self._call(name, spec))

    @property
    def _replay(self) -> Replay:
        attempt = self._attempt
        if attempt.replay is None:
            with _replay_lock:
                attempt.replay = attempt.replay or Replay(attempt.delivery.checkpoints)
        return attempt.replay

    def _permanent(self, error: Exception) -> Exception:
        """Mark an error that another attempt would only repeat."""
        self._attempt.codec_error = error
        return error

    def _checked(self, check: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Call a function that checks how a method was used. A mistake fails the job without further attempts."""
        try:
            return check(*args, **kwargs)
        except (TypeError, ValueError, RuntimeError) as error:
            self._permanent(error)
            raise

    def _reserve(self, name: str) -> None:
        if not (isinstance(name, str) and name.isprintable() and 0 < len(name.encode()) <= MAX_NAME_BYTES):
            message = f"name: must be printable text of 1 to {MAX_NAME_BYTES} bytes, got {name!r:.200}"
            raise self._permanent(ValueError(message))
        if not self._replay.reserve(name):
            message = f'name: {name!r} has already been used in this run. In a loop, add the index: f"{name}-{{index}}"'
            raise self._permanent(ValueError(message))

    def _begin_step(self, name: str, fn: Callable[..., Any]) -> tuple[types.Checkpoint | wire.StepResult | None, Any]:
        """Return the step's saved result, if it has one, and its type."""
        result_type = self._checked(_return_type, fn, name)
        self._reserve(name)
        return self._replay.find(types.CHECKPOINT_KIND_STEP, name), result_type

    @contextlib.contextmanager
    def _running_step(self, name: str) -> Iterator[None]:
        self.check()
        token = _CURRENT_STEP.set((self._attempt, name))
        try:
            with self._replay.running():
                yield
        except Exception:
            self._replay.unreserve(name)
            raise
        finally:
            _CURRENT_STEP.reset(token)

    def _save(self, name: str, value: object, result_type: Any) -> Routine[wire.StepResult]:
        attempt = self._attempt
        encoder = CheckedEncoder("result", f"a step of {attempt.delivery.name}", lambda: result_type, strict=False)
        try:
            data, content_type = encoder.encode(value, attempt.definition.app.codec)
            if len(data) > MAX_VALUE_BYTES:
                raise errors.PayloadTooLarge(
                    f"the result of step {name!r} is {len(data)} bytes, but the limit is {MAX_VALUE_BYTES}. "
                    "Store it elsewhere and return a reference."
                )
            step = wire.StepResult(
                job_id=attempt.job_id, lease_token=attempt.token, name=name, value=data, content_type=content_type
            )
            yield attempt.reports.save_step(attempt, step)
        except errors.PayloadInvalid as error:
            message = f"the result of step {name!r}: {error.message}"
            raise self._permanent(errors.PayloadInvalid(error.path, message)) from error
        except _PERMANENT_ERRORS as error:
            self._permanent(error)
            raise
        return step

    def _decode(self, subject: str, data: bytes, content_type: str, value_type: Any) -> Any:
        try:
            return _codec.decode(data, content_type, value_type, self._attempt.definition.app.codec)
        except errors.PayloadInvalid as error:
            raise self._permanent(errors.PayloadInvalid(error.path, f"{subject}: {error.message}")) from error

    def _begin_wait(self, kind: types.CheckpointKind, name: str) -> types.Checkpoint | None:
        if (current := _CURRENT_STEP.get()) is not None and current[0] is self._attempt:
            message = f"{name!r} cannot suspend the job inside step {current[1]!r}. Move it before or after that step."
            raise self._permanent(RuntimeError(message))
        self._reserve(name)
        return self._replay.find(kind, name)

    def _suspend(self, wait: wire.Wait) -> Routine[Any]:
        self._replay.waits.append(wait)
        yield from self._replay.suspend()

    def _sleep(self, name: str, duration: Duration) -> Routine[None]:
        wait = wire.Wait(kind=types.CHECKPOINT_KIND_SLEEP, duration_ms=self._checked(durations.parse_ms, duration))
        if not _has_ended(self._begin_wait(wait.kind, name)):
            wait.name = name
            yield from self._suspend(wait)

    def _wait_for_signal(self, signal: str, value_type: Any, timeout: Duration | None, name: str) -> Routine[Any]:
        timeout_ms = None if timeout is None else self._checked(durations.parse_ms, timeout)
        stored = self._begin_wait(types.CHECKPOINT_KIND_SIGNAL_WAIT, name)
        if stored is not None and stored.status == types.CHECKPOINT_STATUS_TIMED_OUT:
            return None
        if (received := self._replay.find(types.CHECKPOINT_KIND_SIGNAL, signal)) is not None:
            return self._decode(f"the value of signal {signal!r}", received.value, received.content_type, value_type)
        wait = wire.Wait(kind=types.CHECKPOINT_KIND_SIGNAL_WAIT, name=name, signal=signal, duration_ms=timeout_ms)
        return (yield from self._suspend(wait))

    def _call(self, name: str, spec: Spec[T]) -> Routine[T]:
        self._checked(require_children, {name: spec})
        stored, replay = self._begin_wait(types.CHECKPOINT_KIND_CALL, name), self._replay
        client = self._attempt.definition.app.client
        if stored is None:
            yield from self._add_call(name, spec)
        elif _has_ended(stored):
            if replay.children is None:
                with replay.running():
                    children = yield client.io.run(lambda: flow_calls.get_children(client, self._attempt.job_id))
                replay.children = {child.key: child for child in children}
            if (child := replay.children.get(name)) is None:
                remedy = "Run `anvilmq job retry --restart` to start this job afresh."
                raise self._permanent(errors.JobNotFound(f"the job that call {name!r} added was deleted. {remedy}"))
            if child.state == types.JOB_STATE_COMPLETED:
                subject = f"the result of call {name!r}"
                return cast("T", self._decode(subject, child.value, child.value_content_type, spec.ref.result_type))
            # A child without a finish reason has been retried since this run began.
            if child.finish_reason:
                raise flow_calls.child_error(child)
        return cast("T", (yield from self._suspend(wire.Wait(kind=types.CHECKPOINT_KIND_CALL, name=name))))

    def _add_call(self, name: str, spec: Spec[Any]) -> Routine[None]:
        attempt = self._attempt
        app, lease = attempt.definition.app, types.Lease(job_id=attempt.job_id, lease_token=attempt.token)
        with self._replay.running(), enqueuing(app.middleware, "add_children", [spec]) as (enqueue, (prepared,)):
            request = flow_calls.merge_under(lease, {name: prepared})
            request.call = True
            try:
                response = yield app.client.io.run(lambda: flow_calls.merge(app.client, request))
            except _PERMANENT_ERRORS as error:
                self._permanent(error)
                raise
            enqueue.job_ids = [child.job_id for child in response.children]


async def _after_siblings(steps: Routine[T]) -> T:
    """Let the other tasks of a `gather` or task group start their steps first, so that a suspension waits for them."""
    await asyncio.sleep(0)
    return await drive(steps)


def _has_ended(checkpoint: types.Checkpoint | None) -> bool:
    return checkpoint is not None and checkpoint.status != types.CHECKPOINT_STATUS_PENDING


def _return_type(fn: Callable[..., Any], step: str) -> Any:
    """Return the type that a step's saved result is decoded to."""
    if not callable(fn):
        if inspect.iscoroutine(fn):
            fn.close()
        raise TypeError(f"step {step!r} needs a function, got {type(fn).__name__}. Write job.step(name, fn, *args).")
    if isinstance(fn, type):
        return fn
    function = getattr(fn, "__func__", fn)
    with contextlib.suppress(KeyError, TypeError):
        return _RETURN_TYPES[function]
    try:
        annotation = type_hints.resolve(fn, "return", f"step {step!r}")
    except ValueError:  # Some built-in functions have no signature.
        return Any
    with contextlib.suppress(TypeError):  # Not every callable can be hashed or weakly referenced.
        _RETURN_TYPES[function] = annotation
    return annotation
