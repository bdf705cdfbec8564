"""Handles for inspecting, awaiting, cancelling and retrying jobs."""

import asyncio
import contextlib
import logging
import math
import secrets
from datetime import datetime
from typing import Any, Final, Literal, TypedDict, Unpack, cast

import msgspec

from anvilmq import _codec, durations, errors, options
from anvilmq._codec.checked import CheckedEncoder
from anvilmq._producer.client import Client
from anvilmq._producer.protocols import App, JobType
from anvilmq._producer.running_job import warn_if_waiting_in_handler
from anvilmq._transport import restarts, retry
from anvilmq._transport.iothread import Reply
from anvilmq._transport.routines import blocking
from anvilmq.admin import CALL_S, Admin
from anvilmq.durations import Duration
from anvilmq.job_info import Checkpoint, JobInfo, read_checkpoint
from anvilmq.job_info import State as State  # noqa: PLC0414
from anvilmq.job_info import state_of as state_of  # noqa: PLC0414
from anvilmq.management import job_reasons
from anvilmq.rpc import proto_values
from anvilmq_proto.v1 import job_service_pb2, types_pb2

_log: Final = logging.getLogger("anvilmq.producer")

MatchedBy = Literal["receipt", "deduplication", "custom_id"]

LAST_RESPONSE_S: Final = 1.0
"""Time allowed for the response that reports a job's state when a wait times out."""
POLL_S: Final = 60.0
_HEALTHY_POLL_S: Final = 5.0
"""A poll that fails after this long has probably met a proxy's timeout, which is not an outage."""
"""Maximum duration of one WaitJob long poll."""
MATCHED_BY: Final[dict[int, MatchedBy]] = {
    types_pb2.MATCHED_BY_RECEIPT: "receipt",
    types_pb2.MATCHED_BY_DEDUPLICATION: "deduplication",
    types_pb2.MATCHED_BY_CUSTOM_ID: "custom_id",
}


class Wait(msgspec.Struct, frozen=True):
    """The reason why a job is not running.

    Attributes:
        reason: An identifier such as "delay", "no_worker" or "next".
        holder_job_id: The job that blocks this one, or an empty string.
        holder_worker_id: The worker that is running the blocking job, or an empty string.
        since: When the wait began.
        until: When the wait ends, if known.
        jobs_ahead: The number of jobs ahead in the queue, capped at 1,000.
        pending_children: The number of children that the job is waiting for.
        holder_state: "failed" or "cancelled" if a child with the "block_parent" policy blocks the
            job. Retry or delete that child to continue.
        checkpoints: The sleeps, signals, messages, calls and step retries that a suspended job is
            waiting for.
        steps: In a graph, the names of up to 10 steps that the job is waiting for, or the name of
            its signal.
    """

    reason: str
    holder_job_id: str
    holder_worker_id: str
    since: datetime | None
    until: datetime | None
    jobs_ahead: int
    pending_children: int
    holder_state: State | None = None
    checkpoints: list[Checkpoint] = []
    steps: list[str] = []


class SentSignal(msgspec.Struct, frozen=True):
    """The result of sending a signal or a message.

    Attributes:
        job_id: The job that received it.
        existing: Whether the same signal had already been sent. This is also true if the request
            had to be retried.
        late: Whether the job's wait for this signal had already timed out.
    """

    job_id: str
    existing: bool
    late: bool


class JobChanges(TypedDict, total=False):
    """The fields that `Handle.update` can change.

    Attributes:
        payload: The new payload.
        priority: The new priority. The job goes behind the other jobs that have it.
        lifo: Put the job ahead of those jobs instead. This requires `priority`.
        delay: The new delay, measured from now.
        run_at: The new start time. It cannot be combined with `delay`.
    """

    payload: object
    priority: int
    lifo: bool
    delay: Duration
    run_at: datetime


class Handle[R]:
    """A reference to a job. It is safe to use from any thread or event loop.

    Attributes:
        id: The job ID.
        existing: Whether the add matched an existing job instead of creating one.
        matched_by: How the existing job was matched. "receipt" means by idempotency key.
        replaced_job_id: The ID of the job that this one replaced, or an empty string.
    """

    __slots__ = ("_ref", "existing", "id", "matched_by", "replaced_job_id")

    def __init__(
        self,
        ref: JobType[R],
        job_id: str,
        *,
        existing: bool = False,
        matched_by: MatchedBy | None = None,
        replaced_job_id: str = "",
    ) -> None:
        self._ref = ref
        self.id = job_id
        self.existing = existing
        self.matched_by = matched_by
        self.replaced_job_id = replaced_job_id

    def __repr__(self) -> str:
        return (
            f"<{self._ref.queue}/{self._ref.name} {self.id}{' existing' if self.existing else ''}>"
        )

    async def state(self) -> State:
        """Return the job's current state.

        Raises:
            JobNotFound: The job does not exist.
        """
        return await self._ref.app.client.run(self._state)

    state_sync = blocking(state)

    async def info(self) -> JobInfo[Any, R]:
        """Return the job's details, including its progress, attempts and timestamps.

        Raises:
            JobNotFound: The job does not exist.
        """
        return await self._ref.app.client.run(self._info)

    info_sync = blocking(info)

    async def why(self) -> Wait | None:
        """Return the reason why the job is waiting, or None if it is running or finished.

        Raises:
            JobNotFound: The job does not exist.
        """
        return await self._ref.app.client.run(self._why)

    why_sync = blocking(why)

    async def cancel(self, reason: str = "", *, force: bool = False) -> State:
        """Cancel the job. A finished job is left unchanged.

        A running sync handler continues unless it calls `Job.check`. If it returns, the job is
        still cancelled, and `retry` logs a warning that its work may be done.

        Args:
            reason: A message of up to 1 KiB to store with the job.
            force: Skip or stop clean-up steps, and the compensation that `Job.compensate_on_cancel`
                enables.

        Returns:
            The job's state after the call, which may not be "cancelled" yet. A job stays unfinished
            until its worker has stopped the handler, and any compensation has run.

        Raises:
            JobNotFound: The job does not exist.
        """
        return await self._ref.app.client.run(self._cancel, reason, force)

    cancel_sync = blocking(cancel)

    async def retry(
        self, *, reset_attempts: bool = False, restart: bool = False, force: bool = False
    ) -> State:
        """Run a finished job again.

        Args:
            reset_attempts: Restore the job's full number of attempts instead of granting one more.
            restart: Delete the job's saved steps, signals and called children, so that its handler
                starts afresh.
            force: Retry although the job has completed, ran steps after its failure, or lacks the
                child that failed it.

        Returns:
            The job's new state.

        Raises:
            JobNotFound: The job does not exist.
            JobStateConflict: The job has not finished, or the retry needs `force`.
            KeyHeld: Another job now holds its idempotency key or deduplication ID.
        """
        return await self._ref.app.client.run(self._retry, reset_attempts, restart, force)

    retry_sync = blocking(retry)

    async def update(self, **changes: Unpack[JobChanges]) -> State:
        """Change a job that is waiting to run.

        You can also change the payload of a failed or cancelled job before you retry it.

        Args:
            **changes: The fields to change. See `JobChanges`.

        Returns:
            The job's new state.

        Raises:
            JobNotFound: The job does not exist.
            JobStateConflict: The job is running, or has finished and cannot take these changes.
        """
        return await self._ref.app.client.run(_update, self._update_request(changes))

    update_sync = blocking(update)

    async def promote(self) -> State:
        """Make a delayed job due now. This also ends a retry backoff or a sleep.

        Returns:
            The job's new state.

        Raises:
            JobNotFound: The job does not exist.
            JobStateConflict: The job is not delayed.
        """
        return await self._ref.app.client.run(self._promote)

    promote_sync = blocking(promote)

    async def signal(self, name: str, value: object = True) -> SentSignal:
        """Send a signal to the job. See `Anvil.signal`."""
        return await send_signal(
            self._ref.app, job_service_pb2.SignalJobRequest(job_id=self.id, name=name), value
        )

    signal_sync = blocking(signal)

    async def send(
        self, name: str, value: object = True, *, message_id: str | None = None
    ) -> SentSignal:
        """Send a message to the job. See `Anvil.send`."""
        return await send_signal(
            self._ref.app, message_request(name, message_id, job_id=self.id), value
        )

    send_sync = blocking(send)

    async def result(self, *, timeout: Duration | None = None) -> R:
        """Wait for the job to finish. The wait continues through broker outages.

        Args:
            timeout: Maximum time to wait, such as "30s", or None for no limit. The job keeps
                running after a timeout.

        Returns:
            The value that the handler returned.

        Raises:
            JobFailed: The job failed and will not be retried.
            JobCancelled: The job was cancelled or expired.
            WaitTimeout: The job did not finish in time.
            PayloadInvalid: The result does not match the declared type.
            JobNotFound: The job does not exist, was replaced by deduplication, or was deleted after
                its retention period. See `retain_completed` and `retain_failed` in `JobOptions`.
        """
        warn_if_waiting_in_handler()
        return await self._ref.app.client.run(self._result, timeout)

    result_sync = blocking(result)

    async def _state(self, client: Client) -> State:
        return state_of((await get_job(client, self.id)).state)

    async def _info(self, client: Client) -> JobInfo[Any, R]:
        job = await get_job(client, self.id, types_pb2.JOB_VIEW_FULL)
        return JobInfo(job, self._type_of(job))

    async def _why(self, client: Client) -> Wait | None:
        job = await get_job(client, self.id)
        return _read_wait(job.wait) if job.HasField("wait") else None

    async def _cancel(self, client: Client, reason: str, force: bool) -> State:
        request = job_service_pb2.CancelJobRequest(job_id=self.id, reason=reason, force=force)
        response = await client.call(job_service_pb2.CancelJobResponse, request)
        for warning in response.warnings:
            _log.warning("cancel_warning: job %s: %s", self.id, warning)
        return state_of(response.state)

    async def _retry(
        self, client: Client, reset_attempts: bool, restart: bool, force: bool
    ) -> State:
        request = job_service_pb2.RetryJobRequest(
            job_id=self.id, reset_attempts=reset_attempts, restart=restart, force=force
        )
        # Do not resend this request after a connection error. If the first one arrived, the job is
        # no longer finished, so the broker would reject the second.
        response = await Admin(client.transport()).retry_job(request)
        for warning in response.warnings:
            _log.warning("retry_warning: job %s: %s", self.id, warning)
        return state_of(response.state)

    def _update_request(self, changes: JobChanges) -> job_service_pb2.UpdateJobRequest:
        if not changes or changes.keys() - JobChanges.__annotations__.keys():
            raise TypeError(
                f"update() takes one or more of {', '.join(JobChanges.__annotations__)}, got {list(changes)}"
            )
        request = job_service_pb2.UpdateJobRequest(job_id=self.id)
        if "payload" in changes:
            request.data, request.content_type = self._ref.payload_encoder.encode(
                changes["payload"], self._ref.app.codec
            )
        # The request uses the same field names as a JobSpec.
        job_options = {name: value for name, value in changes.items() if name != "payload"}
        options.apply(cast("types_pb2.JobSpec", request), job_options)
        return request

    async def _promote(self, client: Client) -> State:
        request = job_service_pb2.PromoteJobRequest(job_id=self.id)
        return state_of((await Admin(client.transport()).promote_job(request)).state)

    async def _result(self, client: Client, timeout: Duration | None) -> R:
        timeout_s = None if timeout is None else durations.parse_s(timeout)
        job = await _wait(client, self.id, timeout_s)
        return _read_result(job, self._type_of(job))

    def _type_of(self, job: types_pb2.Job) -> JobType[R]:
        return self._ref


class _AnyHandle(Handle[Any]):
    """A handle that learns its job's type from the broker."""

    __slots__ = ()

    def __repr__(self) -> str:
        return f"<job {self.id}>"

    def _type_of(self, job: types_pb2.Job) -> JobType[Any]:
        return self._ref.app._ref_of(job)  # noqa: SLF001


async def _update(client: Client, request: job_service_pb2.UpdateJobRequest) -> State:
    # Send this only once. A repeat would restart a delay, or be rejected if the job had started.
    return state_of((await Admin(client.transport()).update_job(request)).job.state)


def message_request(
    name: str, message_id: str | None, **target: Any
) -> job_service_pb2.SignalJobRequest:
    """Build the request for a message.

    A generated ID makes it safe to repeat after a connection error.
    """
    if message_id is not None and not message_id:
        raise ValueError("message_id: must not be empty. Omit it to generate one.")
    return job_service_pb2.SignalJobRequest(
        name=name, message_id=message_id or secrets.token_hex(12), **target
    )


def send_signal(
    app: App, request: job_service_pb2.SignalJobRequest, value: object
) -> Reply[SentSignal]:
    encoder = CheckedEncoder("payload", "a signal", lambda: type(value), strict=False)
    request.value, request.content_type = encoder.encode(value, app.codec)

    async def send(client: Client) -> SentSignal:
        response = await client.send(job_service_pb2.SignalJobResponse, request, CALL_S)
        return SentSignal(response.job_id, response.existing, response.late)

    return app.client.run(send)


async def get_job(
    client: Client, job_id: str, view: types_pb2.JobView = types_pb2.JOB_VIEW_BASIC
) -> types_pb2.Job:
    response = await client.call(
        job_service_pb2.GetJobResponse, job_service_pb2.GetJobRequest(job_id=job_id, view=view)
    )
    return response.job


async def _wait(client: Client, job_id: str, timeout_s: float | None) -> types_pb2.Job:
    """Long-poll until the job finishes, retrying transient errors."""
    if timeout_s is not None:
        restarts.keep_timeouts()
    until = math.inf if timeout_s is None else client.clock.monotonic() + timeout_s
    outage_started_at: float | None = None
    while True:
        remaining_s = max(0.0, until - client.clock.monotonic())
        wait_s = min(POLL_S, remaining_s)
        request = job_service_pb2.WaitJobRequest(
            job_id=job_id, wait_ms=math.ceil(wait_s * 1_000), view=types_pb2.JOB_VIEW_FULL
        )
        sent_at = client.clock.monotonic()
        try:
            response = await Admin(client.transport()).wait_job(
                request, timeout_s=min(wait_s + CALL_S, remaining_s + LAST_RESPONSE_S)
            )
        except errors.CallError as error:
            now = client.clock.monotonic()
            if outage_started_at is None or now - sent_at >= _HEALTHY_POLL_S:
                outage_started_at = now
            pause_s = retry.delay_s(now - outage_started_at, client.rng(), error)
            if not retry.is_transient(error):
                raise
            if now + pause_s >= until:
                raise errors.WaitTimeout(f"job {job_id}: {error}") from error
            await retry.pause(pause_s, client.clock, client.transport())
            continue
        outage_started_at = None
        if response.finished:
            return response.job
        if client.clock.monotonic() >= until:
            why = None
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(LAST_RESPONSE_S):
                    why = await job_reasons.fetch_explanation(
                        Admin(client.transport()), job_id, client.clock.now_ms()
                    )
            raise errors.WaitTimeout(f"job {job_id} is {why or state_of(response.job.state)}")


def _read_result[R](job: types_pb2.Job, ref: JobType[R]) -> R:
    if job.state == types_pb2.JOB_STATE_COMPLETED:
        try:
            return _codec.decode(
                job.result, job.result_content_type, ref.result_type, ref.app.codec
            )
        except errors.PayloadInvalid as problem:
            text = f"the result of job {job.job_id}: {problem.message}"
            raise errors.PayloadInvalid(problem.path, text) from problem
    reason = proto_values.enum_name(types_pb2.FinishReason, job.finish_reason)
    if job.state == types_pb2.JOB_STATE_CANCELLED:
        text = f"job {job.job_id} was cancelled: {job.finish_message or reason}"
        raise errors.JobCancelled(
            text, job_id=job.job_id, finish_reason=reason, attempts=job.attempt
        )
    failed = [attempt.error for attempt in job.attempts if attempt.HasField("error")]
    last = failed[-1] if failed else types_pb2.JobError()
    detail = proto_values.error_text(last) or job.finish_message
    if last.type == "NoHandler":
        detail = job.finish_message or detail  # Only the broker's message names the handler.
    raise errors.JobFailed(
        f"job {job.job_id} failed ({reason}){': ' if detail else ''}{detail}",
        job_id=job.job_id,
        finish_reason=reason,
        attempts=job.attempt,
        error_type=last.type,
        error_message=last.message,
        error_stack=last.stack,
    )


def _read_wait(wait: types_pb2.WaitInfo) -> Wait:
    return Wait(
        reason=proto_values.enum_name(types_pb2.WaitReason, wait.reason),
        holder_job_id=wait.holder_job_id,
        holder_worker_id=wait.holder_worker_id,
        since=proto_values.to_datetime(wait.since_at_ms),
        until=proto_values.to_datetime(wait.until_at_ms),
        jobs_ahead=wait.jobs_ahead,
        pending_children=wait.pending_children,
        holder_state=state_of(wait.holder_state) if wait.holder_state else None,
        checkpoints=list(map(read_checkpoint, wait.checkpoints)),
        steps=list(wait.steps),
    )
