"""The `Job` object that handlers receive."""

import asyncio
from collections.abc import Mapping
from datetime import UTC, date, datetime
from functools import partial
from typing import Any, Final, cast, overload

import msgspec

from anvilmq import durations, flows
from anvilmq._codec import option_values
from anvilmq._durable.api import DurableCalls
from anvilmq._durable.branches import IN_STEP
from anvilmq._durable.waits import Received as Received  # noqa: PLC0414
from anvilmq._jobs import flow_calls, step_timeouts
from anvilmq._jobs.attempts import Attempt, Cause
from anvilmq._jobs.specs import Spec, enqueuing, require_children
from anvilmq._jobs.stubs import stub_attempt
from anvilmq._producer.running_job import RUNNING_JOB
from anvilmq._transport.iothread import Reply, forbid_on_loop
from anvilmq._transport.routines import blocking
from anvilmq.admin import CALL_S
from anvilmq.durations import Duration
from anvilmq.flows import Child
from anvilmq.rpc import proto_values
from anvilmq_proto.v1 import types_pb2
from anvilmq_proto.v1.job_service_pb2 import UpdateJobRequest, UpdateJobResponse

MAX_PROGRESS_BYTES: Final = 64 << 10
MAX_LEVEL_BYTES: Final = 16
MAX_LINE_BYTES: Final = 4 << 10
MAX_REASON_BYTES: Final = 64
MAX_MESSAGE_BYTES: Final = 1 << 10


class Interrupted(asyncio.CancelledError):
    """Raised by `Job.check` when the handler should stop.

    An async handler receives the base class, `asyncio.CancelledError`, at its current `await`.

    Attributes:
        cause: The reason for the interrupt. See `Job.cause`.
    """

    def __init__(self, cause: Cause, text: str = "") -> None:
        super().__init__(f"{cause}: {text}" if text else str(cause))
        self.cause = cause


class Failure(msgspec.Struct, frozen=True):
    """The permanent failure for which a queue added a dead letter.

    Attributes:
        id: The ID of the failed job.
        queue: Its queue.
        name: Its name.
        reason: Its finish reason, such as "attempts_exhausted" or "stalled".
        message: Its error, shortened to 1,000 characters.
    """

    id: str
    queue: str
    name: str
    reason: str
    message: str


class Job(DurableCalls):
    """The running job, passed to a handler as its first argument.

    All methods are thread-safe. Reporting progress and logging never wait for the broker.
    """

    __slots__ = ()

    def __init__(self, attempt: Attempt) -> None:
        self._attempt = attempt

    @property
    def id(self) -> str:
        """The job ID. IDs sort by creation time."""
        return self._attempt.job_id

    @property
    def name(self) -> str:
        """The job name."""
        return self._attempt.delivery.name

    @property
    def queue(self) -> str:
        """The queue name."""
        return self._attempt.delivery.queue

    @property
    def content_type(self) -> str:
        """The content type of the payload, such as "application/json"."""
        return self._attempt.delivery.content_type

    @property
    def attempt(self) -> int:
        """The attempt number, starting at 1. Expired leases and releases do not increase it.

        A durable handler can retry a step without using an attempt. Inside a step, this is
        therefore the step's try number, if that is higher. Unless `strict` is False, the try number
        also applies outside the step, in a run that starts after the step's backoff.
        """
        step, number = IN_STEP.get(), self._attempt.delivery.attempt
        if step is not None and step.attempt is self._attempt:
            return int(max(number, step.number))
        retried = self._run.retried if self._may_retry_step else None
        return max(number, retried.tries + 1) if retried else number

    @property
    def _may_retry_step(self) -> bool:
        """Whether this run may have started in order to try a step again."""
        return self._attempt.definition.strict and bool(self._attempt.delivery.checkpoints)

    @property
    def max_attempts(self) -> int:
        """The maximum number of attempts, including the first."""
        return self._attempt.delivery.max_attempts

    @property
    def is_last(self) -> bool:
        """Whether this is the last attempt or, inside a step, the step's last try.

        It is also true in an `except` block for a step or call that has failed for the last time,
        because the job ends if the handler re-raises that error.
        """
        step = IN_STEP.get()
        # Use the step's own count of tries, unless the step belongs to another attempt or its
        # failures are not being saved.
        if step is not None and step.attempt is self._attempt and self._run.saves_outcomes:
            return bool(step.number >= step.max_tries)
        # The attempt has a `run` once the handler has used a durable feature, such as a step.
        is_durable = self._attempt.run or self._may_retry_step
        if is_durable:
            return self._run.is_last
        return self.attempt >= self.max_attempts

    @property
    def starts(self) -> int:
        """The number of times the job has started for any reason, including this time."""
        return self._attempt.delivery.starts

    @property
    def stalled_count(self) -> int:
        """The number of earlier runs whose lease expired, for example after a worker's crash."""
        return self._attempt.delivery.stalled_count

    @property
    def group_id(self) -> str | None:
        """The group ID, if the job has one."""
        return self._attempt.delivery.group_id or None

    @property
    def order_key(self) -> int | None:
        """The job's position in its group, in Unix milliseconds, or None if it has no group."""
        return self._attempt.delivery.order_key if self.group_id else None

    @property
    def flow_id(self) -> str | None:
        """The ID of the flow's root job, or None if the job is not in a flow."""
        return self._attempt.delivery.flow_id or None

    @property
    def node_key(self) -> str | None:
        """The job's key among its parent's children, if it has a parent."""
        return self._attempt.delivery.node_key or None

    @property
    def custom_id(self) -> str | None:
        """The custom ID that the job was added with, if any."""
        return self._attempt.delivery.custom_id or None

    @property
    def idempotency_key(self) -> str | None:
        """The idempotency key that the job was added with, if any."""
        return self._attempt.delivery.idempotency_key or None

    @property
    def priority(self) -> int:
        """The priority. Lower numbers run first."""
        return self._attempt.delivery.priority

    @property
    def labels(self) -> Mapping[str, str]:
        """The labels that the job was added with."""
        return self._attempt.delivery.labels

    @property
    def headers(self) -> Mapping[str, str]:
        """The headers that the job was added with, including any trace context."""
        return self._attempt.delivery.headers

    @property
    def failure(self) -> Failure | None:
        """The failure that caused this job, if it is a dead letter."""
        if "anvilmq-failed-id" not in self.headers:
            return None
        return Failure(
            *(
                self.headers.get(f"anvilmq-failed-{field}", "")
                for field in Failure.__struct_fields__
            )
        )

    @property
    def created_at(self) -> datetime:
        """The time at which the job was added, in UTC."""
        return datetime.fromtimestamp(self._attempt.delivery.created_at_ms / 1_000, UTC)

    @property
    def scheduler(self) -> str | None:
        """The name of the scheduler that added the job, if any."""
        return self._attempt.delivery.scheduler or None

    @property
    def tick_at(self) -> datetime | None:
        """The scheduled fire time in UTC, if a scheduler added the job."""
        return proto_values.to_datetime(self._attempt.delivery.tick_at_ms)

    @property
    def tick_date(self) -> date | None:
        """The date of `tick_at` in the schedule's time zone, if a scheduler added the job."""
        return _to_date(self._attempt.delivery.tick_date)

    @property
    def previous_tick_at(self) -> datetime | None:
        """The schedule's fire time before `tick_at`, in UTC, whether or not that tick ran."""
        return proto_values.to_datetime(self._attempt.delivery.previous_tick_at_ms)

    @property
    def previous_tick_date(self) -> date | None:
        """The date of `previous_tick_at` in the schedule's time zone."""
        return _to_date(self._attempt.delivery.previous_tick_date)

    @property
    def deadline(self) -> datetime | None:
        """The approximate UTC time at which `attempt_timeout` expires, or None without one."""
        return proto_values.to_datetime(self._attempt.deadline_ms)

    @property
    def last_progress(self) -> Any:
        """The last progress value from an earlier attempt, or None.

        Use it to resume from a checkpoint.
        """
        progress_json = self._attempt.delivery.progress_json
        return msgspec.json.decode(progress_json) if progress_json else None

    def progress(self, value: object) -> None:
        """Report the job's progress.

        The broker keeps the latest value and passes it to the next attempt as `last_progress`. The
        call has no effect if the lease has been lost, or while a durable handler is `replaying`.

        Args:
            value: Any JSON-serializable value.

        Raises:
            ValueError: The encoded value exceeds 64 KiB.
            TypeError: The value is not JSON serializable.
        """
        encoded = msgspec.json.encode(value)
        if len(encoded) > MAX_PROGRESS_BYTES:
            raise ValueError(
                f"progress must be at most {MAX_PROGRESS_BYTES} bytes of JSON, got {len(encoded)}"
            )
        if self._attempt.delivery.checkpoints and self.replaying:
            return  # An earlier run has reported this value, and perhaps later ones.
        self._attempt.reports.report_progress(self._attempt, encoded.decode())

    def set_blocked(self, reason: str, message: str = "") -> None:
        """Report that the job is waiting for something that may need attention.

        `anvilmq job why`, `anvilmq doctor`, the dashboard and the job's scheduler show the report
        until `clear_blocked` is called or the attempt ends. It does not affect how the job runs.

        Args:
            reason: A short code, such as "LockHeld", which is truncated to 64 bytes.
            message: An explanation, which is truncated to 1 KiB.

        Raises:
            ValueError: The reason is empty.
        """
        reason = option_values.storable_text(
            "".join(filter(str.isprintable, reason)), MAX_REASON_BYTES
        )
        if not reason:
            raise ValueError("reason must not be empty. Use clear_blocked() to withdraw a report.")
        message = option_values.storable_text(message, MAX_MESSAGE_BYTES)
        self._attempt.reports.report_blocked(self._attempt, reason, message)

    def clear_blocked(self) -> None:
        """Withdraw the report that `set_blocked` made."""
        self._attempt.reports.report_blocked(self._attempt, "", "")

    def log(self, line: str, *, level: str = "info") -> None:
        """Append a line to the job's log.

        The broker keeps 1,000 lines: the first 100 and the most recent.

        Args:
            line: The message, which is truncated to 4 KiB.
            level: The log level, which is truncated to 16 bytes.
        """
        # The broker would drop the whole batch of lines if one of them were invalid.
        level = option_values.storable_text(
            "".join(filter(str.isprintable, level)), MAX_LEVEL_BYTES
        )
        self._attempt.reports.append_log(
            self._attempt, level, option_values.storable_text(str(line), MAX_LINE_BYTES)
        )

    @property
    def cancelled(self) -> bool:
        """Whether the handler should stop. `cause` gives the reason."""
        return self.cause is not None

    @property
    def cause(self) -> Cause | None:
        """The reason why the handler should stop, or None.

        The value is "cancel_requested", "shutdown", "lease_lost", "attempt_timeout", "child_failed"
        or "removed". In a sync step, "attempt_timeout" also stands for the step's own timeout.
        Once the handler has seen a timeout here, its result no longer counts.
        """
        if (cause := self._attempt.cause) is not None:
            self._attempt.has_seen_interrupt = True
            return cause
        return Cause.ATTEMPT_TIMEOUT if step_timeouts.notice_timeout() else None

    def check(self) -> None:
        """Stop the handler if the attempt has been interrupted.

        A sync handler that calls this regularly stops at a cancellation, a timeout or a shutdown.

        Raises:
            Interrupted: The handler should stop.
        """
        if (cause := self.cause) is not None:
            raise Interrupted(cause, self._attempt.cause_text)

    def kill_after(self, timeout: Duration) -> None:
        """Have the worker kill this handler's process if the attempt outlasts the timeout.

        Unlike `attempt_timeout`, the handler chooses this limit, and gets no time to clean up. The
        attempt fails with a `HandlerCrashed` error whose `__cause__` is a `TimeoutError`.

        Args:
            timeout: The time from now. It replaces the timeout of an earlier call.

        Raises:
            RuntimeError: The handler does not run with process isolation.
        """
        if (request_kill := getattr(self._attempt.reports, "kill_after", None)) is None:
            raise RuntimeError(
                'kill_after needs a child process. Define the job with isolation="process".'
            )
        request_kill(self._attempt, durations.parse_s(timeout))

    @property
    def failed_children(self) -> int:
        """The number of direct children that were failed or cancelled at this job's delivery."""
        return self._attempt.delivery.failed_children

    @overload
    async def children(self) -> dict[str, Child[Any]]: ...
    @overload
    async def children[V](self, value_type: type[V]) -> dict[str, Child[V]]: ...
    async def children(self, value_type: Any = Any) -> dict[str, Child[Any]]:
        """Fetch this job's direct children.

        Args:
            value_type: The type to decode each child's result to.

        Returns:
            The children by key, in the order they were added.

        Raises:
            PayloadInvalid: A child's result does not match `value_type`.
            Unavailable: The broker could not be reached within 30 seconds. An outage of the
                job's broker extends that time.
        """
        return await self._children(value_type)

    @overload
    def children_sync(self) -> dict[str, Child[Any]]: ...
    @overload
    def children_sync[V](self, value_type: type[V]) -> dict[str, Child[V]]: ...
    def children_sync(self, value_type: Any = Any) -> dict[str, Child[Any]]:
        """Blocking version of `children`, for code that is not running in an event loop."""
        forbid_on_loop("children")
        return self._children(value_type).result()

    async def add_children(self, children: Mapping[str, Spec[Any]]) -> dict[str, str]:
        """Add children to this job.

        Raise `AwaitChildren` afterwards to wait for them. If the handler returns while children are
        unfinished, the job fails permanently. Repeating the call with the same keys adds nothing,
        so it is safe when the handler runs again.

        Args:
            children: The jobs or subtrees to add, by key.

        Returns:
            The children's job IDs, by key.

        Raises:
            FlowChildExists: Some, but not all, of the keys already exist.
            FlowTooDeep: The flow would have too many levels.
            FlowTooLarge: The flow would have too many jobs.
            LeaseLost: This worker no longer holds the job.
            Unavailable: The broker could not be reached within 30 seconds. An outage of the
                job's broker extends that time.
        """
        require_children(children)
        if not children:
            return {}
        app = self._attempt.definition.app
        client, lease = app.client, types_pb2.Lease(job_id=self.id, lease_token=self._attempt.token)
        with enqueuing(app.middleware, "add_children", list(children.values())) as (call, specs):
            request = flow_calls.merge_under(lease, dict(zip(children, specs, strict=True)))
            merge = partial(flow_calls.merge, client, request)
            response = await self._attempt.run_call(merge)
            call.job_ids = [child.job_id for child in response.children]
        return {child.key: child.job_id for child in response.children}

    add_children_sync = blocking(add_children)

    async def update_payload(self, payload: object) -> None:
        """Replace the payload that later attempts receive, for example to save a checkpoint.

        Raises:
            LeaseLost: This worker no longer holds the job.
        """
        app = self._attempt.definition.app
        request = UpdateJobRequest(job_id=self.id, lease_token=self._attempt.token)
        request.data, request.content_type = self._attempt.definition.payload_encoder.encode(
            payload, app.codec
        )
        client = app.client

        async def send() -> None:
            await client.call(UpdateJobResponse, request, timeout_s=CALL_S)

        await self._attempt.run_call(send)

    update_payload_sync = blocking(update_payload)

    def _children(self, value_type: Any) -> Reply[dict[str, Child[Any]]]:
        app, job_id = self._attempt.definition.app, self.id
        client = app.client

        async def fetch() -> dict[str, Child[Any]]:
            return flows.read_children(
                await flow_calls.get_children(client, job_id), value_type, app.codec
            )

        return self._attempt.run_call(fetch)

    @classmethod
    def stub(cls, **fields: Any) -> Job:
        """Create a job for calling a handler directly in a test, such as `Job.stub(attempt=2)`.

        Args:
            **fields: Values for `id`, `last_progress`, `cause` or any field of the `Delivery`
                message, such as `queue`, `attempt` and `labels`. `children` maps each child's key
                to its result, or to the exception that it failed with. It also supplies the
                outcomes of `call`. `signals` maps each signal's name to its value, and `messages`
                maps each message name to a list of values. `tick_at`, `previous_tick_at` and
                `created_at` take a datetime with a time zone, in which `tick_date` and
                `previous_tick_date` default to its date.

        Returns:
            A job that records progress, log lines and step results. Read them with
            `anvilmq.testing.reports`. Its sleeps end immediately, its other waits time out, and its
            steps are not retried.
        """
        return cls(stub_attempt(**fields))

    def __repr__(self) -> str:
        return f"<Job {self.id} {self.queue}/{self.name} attempt {self.attempt} of {self.max_attempts}>"


def _to_date(text: str) -> date | None:
    return date.fromisoformat(text) if text else None


def current_job() -> Job:
    """Return the job that the calling code is handling.

    Raises:
        LookupError: The function was called outside a handler.
    """
    try:
        return cast("Job", RUNNING_JOB.get())
    except LookupError:
        raise LookupError("current_job() was called outside a job handler") from None


def enter(job: Job) -> None:
    """Set the current job. The worker calls this in each attempt's own context."""
    RUNNING_JOB.set(job)
