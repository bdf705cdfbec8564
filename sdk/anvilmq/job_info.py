"""Typed details of stored jobs, and the conditions that select them."""

import functools
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final, Literal, TypedDict, cast

import msgspec

from anvilmq import _codec
from anvilmq._codec import option_values
from anvilmq._producer.client import Client
from anvilmq._producer.protocols import JobType
from anvilmq.admin import Admin
from anvilmq.management import error_groups
from anvilmq.rpc import proto_values
from anvilmq_proto.v1 import types_pb2
from anvilmq_proto.v1.job_service_pb2 import JobFilter, ListJobsRequest, ListJobsResponse

__all__ = [
    "AttemptInfo",
    "Checkpoint",
    "ErrorGroup",
    "ErrorInfo",
    "JobConditions",
    "JobInfo",
    "ListOptions",
]


State = Literal[
    "waiting",
    "delayed",
    "active",
    "waiting_children",
    "completed",
    "failed",
    "cancelled",
    "unspecified",
]
"""A job's state. "unspecified" represents a state from a newer broker that this SDK does not
recognize.
"""

_DEFAULT_LIMIT: Final = 100
_PAGE_SIZE: Final = 1_000


class ErrorInfo(msgspec.Struct, frozen=True):
    """The error of a failed attempt. `type` is the name of the exception's class."""

    type: str
    message: str
    stack: str


class AttemptInfo(msgspec.Struct, frozen=True):
    """One run of a job.

    Attributes:
        outcome: How it ended, such as "failed", "timed_out" or "stalled". It is None while the
            attempt is running.
        handler_returned: Whether the handler returned without an error after the job was
            cancelled, so its work may be done.
    """

    number: int
    worker_id: str
    started_at: datetime | None
    ended_at: datetime | None
    outcome: str | None
    error: ErrorInfo | None
    handler_returned: bool = False


class Checkpoint(msgspec.Struct, frozen=True):
    """A saved step or failure, a wait, or a received signal or message of a durable handler.

    Attributes:
        kind: "step", "step_failure", "sleep", "signal_wait", "message_wait", "any_wait", "call",
            "signal", "message", "compensation", "patch" or "late_branch".
        status: "pending", "done", "timed_out" or "failed".
        due_at: When a sleep ends, or a wait for a signal times out.
        signal: The name of a message, or of the signal or message that a wait is for.
        child_job_id: The job that a call added.
        tries: The number of a step's failed tries.
        error: Why a step or call failed, or why a message was set aside.
    """

    kind: str
    name: str
    status: str
    created_at: datetime | None
    due_at: datetime | None
    signal: str | None
    child_job_id: str | None
    started_at: datetime | None = None
    ended_at: datetime | None = None
    tries: int = 0
    error: str = ""


class ErrorGroup(msgspec.Struct, frozen=True):
    """Failed and retrying jobs whose errors differ only in identifiers, numbers and quoted text.

    Attributes:
        pattern: The error, with * in place of the parts that vary. Pass it as the `error_group`
            condition.
        failed: The number of jobs that have failed permanently.
        retrying: The number of jobs that are waiting for another attempt.
        last_error: The most recent error, which belongs to the job `last_job_id`.
        names: The names of the jobs, up to 10.
    """

    pattern: str
    failed: int
    retrying: int
    first_at: datetime | None
    last_at: datetime | None
    last_error: str
    last_job_id: str
    names: tuple[str, ...] = ()


class JobInfo[A, R]:
    """A snapshot of a stored job. Times are in UTC, and an attribute that does not apply is None.

    Attributes:
        id: The job ID.
        queue: The queue name.
        name: The job name.
        state: The job's state, such as "waiting".
        progress: The last value that the handler passed to `Job.progress`.
        attempt: The number of attempts used, including a running one.
        max_attempts: The maximum number of attempts.
        attempts: The running attempt, and the last 10 attempts that did not complete.
        error: The error of the most recent failed attempt, even if the job completed later.
        checkpoints: The handler's steps, waits and signals, oldest first. Listings omit them.
        blocked: Why the job is held, or why its worker reports that it is making no progress.
        worker_id: The worker that ran the most recent attempt.
        finish_reason: Why the job finished, such as "completed" or "attempts_exhausted".
        finish_message: An explanation of a failure or cancellation.
        created_at: When the job was added.
        due_at: When a delayed job can run.
        started_at: When the most recent attempt started.
        finished_at: When the job finished.
        priority: The priority. Lower numbers run first.
        labels: The job's labels.
        headers: The job's headers.
        group_id: The job's group.
        flow_id: The ID of the flow's root job.
        scheduler: The scheduler that added the job.
        idempotency_key: The key that the job was added with.
        custom_id: The custom ID that the job was added with.
    """

    def __init__(self, job: types_pb2.Job, ref: JobType[R]) -> None:
        self._job = job
        self._ref = ref
        self.id: str = job.job_id
        self.queue: str = job.queue
        self.name: str = job.name
        self.state = state_of(job.state)
        self.progress: Any = msgspec.json.decode(job.progress_json) if job.progress_json else None
        self.attempt: int = job.attempt
        self.max_attempts: int = job.policy.max_attempts
        self.attempts = list(map(_attempt_info, job.attempts))
        self.error = next(
            (attempt.error for attempt in reversed(self.attempts) if attempt.error), None
        )
        self.checkpoints = list(map(read_checkpoint, job.checkpoints))
        self.blocked: str | None = job.blocked.message or job.blocked.reason or None
        self.worker_id: str | None = job.worker_id or None
        self.finish_reason = (
            proto_values.enum_label(types_pb2.FinishReason, job.finish_reason) or None
        )
        self.finish_message: str | None = job.finish_message or None
        self.created_at = datetime.fromtimestamp(job.created_at_ms / 1_000, UTC)
        self.due_at = proto_values.to_datetime(job.due_at_ms)
        self.started_at = proto_values.to_datetime(job.started_at_ms)
        self.finished_at = proto_values.to_datetime(job.finished_at_ms)
        self.priority: int = job.priority
        self.labels = dict(job.labels)
        self.headers = dict(job.headers)
        self.group_id: str | None = job.group_id or None
        self.flow_id: str | None = job.flow_id or None
        self.scheduler: str | None = job.scheduler or None
        self.idempotency_key: str | None = job.idempotency_key or None
        self.custom_id: str | None = job.custom_id or job.former_custom_id or None

    def __repr__(self) -> str:
        return f"<JobInfo {self.id} {self.queue}/{self.name} {self.state}>"

    @functools.cached_property
    def payload(self) -> A:
        """The payload, decoded to the handler's type.

        Raises:
            PayloadInvalid: The payload does not match that type.
        """
        job, ref = self._job, self._ref
        return cast("A", _codec.decode(job.data, job.content_type, ref.payload_type, ref.app.codec))

    @functools.cached_property
    def result(self) -> R | None:
        """The handler's return value, or None unless the job has completed.

        Raises:
            PayloadInvalid: The result does not match the handler's return type.
        """
        job, ref = self._job, self._ref
        if self.state != "completed":
            return None
        return _codec.decode(job.result, job.result_content_type, ref.result_type, ref.app.codec)


class JobConditions(TypedDict, total=False):
    """Conditions that a job must all meet.

    None and empty values are rejected, so that a missing value cannot select every job by accident.

    Attributes:
        states: Match jobs in any of these states.
        name: Match jobs with this name.
        labels: Match jobs that have all of these labels.
        group_id: Match jobs in this group.
        scheduler: Match jobs that this scheduler created.
        flow_id: Match jobs in this flow.
        finish_reason: Match jobs that finished for this reason, such as "attempts_exhausted".
        created_after: Match jobs that were added after this time.
        created_before: Match jobs that were added before this time.
        finished_after: Match jobs that finished after this time.
        finished_before: Match jobs that finished before this time.
        error: Match failed and retrying jobs whose last error contains this text.
        error_group: Match the jobs of one `ErrorGroup`, by its pattern.
        retrying: If true, match only jobs that are waiting for another attempt after an error.
        worker_id: Match jobs whose most recent attempt ran on this worker.
        custom_id: Match the job with exactly this custom ID.
    """

    states: Sequence[State]
    name: str
    labels: Mapping[str, str]
    group_id: str
    scheduler: str
    flow_id: str
    finish_reason: str
    created_after: datetime
    created_before: datetime
    finished_after: datetime
    finished_before: datetime
    error: str
    error_group: str
    retrying: Literal[True]
    worker_id: str
    custom_id: str


class ListOptions(JobConditions, total=False):
    """Options for listing jobs, in addition to the `JobConditions`.

    Attributes:
        limit: The maximum number of jobs to return, or None for all of them. Defaults to 100.
        oldest_first: Start with the job that was added first instead of last.
        by_finish_time: Order by finish time instead. `states` must then list only finished states.
        search: Match jobs whose ID, custom ID, name, idempotency key, last error or payload
            contains this text, in any letter case. Payloads over 8 KiB are not searched.
    """

    limit: int | None
    oldest_first: bool
    by_finish_time: bool
    search: str


async def list_jobs(
    client: Client,
    queue: str,
    options: Mapping[str, Any],
    ref_of: Callable[[types_pb2.Job], JobType[Any]],
) -> list[JobInfo[Any, Any]]:
    """Fetch pages of matching jobs up to the limit.

    `ref_of` supplies each job's payload and result types.
    """
    check_options(options, ListOptions)
    with option_values.naming("limit"):
        limit = options.get("limit", _DEFAULT_LIMIT)
        limit = None if limit is None else option_values.at_least_one(limit)
    request = ListJobsRequest(
        filter=job_filter(queue, options),
        oldest_first=options.get("oldest_first", False),
        view=types_pb2.JOB_VIEW_FULL,
        page_size=min(limit or _PAGE_SIZE, _PAGE_SIZE),
        skip_total=True,
        by_finish_time=options.get("by_finish_time", False),
    )
    if search := options.get("search"):
        request.filter.search, request.filter.search_contents = search, True
    jobs: list[JobInfo[Any, Any]] = []
    while True:
        page = await client.call(ListJobsResponse, request)
        jobs += [JobInfo(job, ref_of(job)) for job in page.jobs]
        if not page.next_page_token or (limit is not None and len(jobs) >= limit):
            return jobs[:limit]
        request.page_token = page.next_page_token


async def list_error_groups(
    client: Client, queue: str, conditions: Mapping[str, Any]
) -> list[ErrorGroup]:
    check_options(conditions, JobConditions)
    return [
        ErrorGroup(
            group.pattern,
            group.failed_count,
            group.retrying_count,
            proto_values.to_datetime(group.first_at_ms),
            proto_values.to_datetime(group.last_at_ms),
            group.last_error,
            group.last_job_id,
            tuple(group.names),
        )
        for group in await error_groups.fetch_all(
            Admin(client.transport()), job_filter(queue, conditions)
        )
    ]


def state_of(state: int) -> State:
    """Convert a protobuf job state to its name."""
    return cast("State", proto_values.enum_name(types_pb2.JobState, state))


def check_options(options: Mapping[str, Any], accepted: type) -> None:
    """Raise TypeError if an option is not a key of the `accepted` TypedDict."""
    if unknown := options.keys() - accepted.__annotations__.keys():
        raise TypeError(
            f"unknown option {min(unknown)!r}; the options are {', '.join(accepted.__annotations__)}"
        )


def read_checkpoint(checkpoint: types_pb2.Checkpoint) -> Checkpoint:
    return Checkpoint(
        kind=proto_values.enum_name(types_pb2.CheckpointKind, checkpoint.kind),
        name=checkpoint.name,
        status=proto_values.enum_name(types_pb2.CheckpointStatus, checkpoint.status),
        created_at=proto_values.to_datetime(checkpoint.created_at_ms),
        due_at=proto_values.to_datetime(checkpoint.due_at_ms),
        signal=checkpoint.signal or next(iter(checkpoint.signals), None),
        child_job_id=checkpoint.child_job_id or None,
        started_at=proto_values.to_datetime(checkpoint.started_at_ms),
        ended_at=proto_values.to_datetime(checkpoint.ended_at_ms),
        tries=checkpoint.tries,
        error=proto_values.error_text(checkpoint.error),
    )


def _attempt_info(attempt: types_pb2.Attempt) -> AttemptInfo:
    error = attempt.error
    return AttemptInfo(
        number=attempt.number,
        worker_id=attempt.worker_id,
        started_at=proto_values.to_datetime(attempt.started_at_ms),
        ended_at=proto_values.to_datetime(attempt.ended_at_ms),
        outcome=proto_values.enum_label(types_pb2.AttemptOutcome, attempt.outcome) or None,
        error=ErrorInfo(error.type, error.message, error.stack)
        if attempt.HasField("error")
        else None,
        handler_returned=attempt.handler_returned,
    )


def job_filter(queue: str, options: Mapping[str, Any]) -> JobFilter:
    """Convert the `JobConditions` among the options to a filter for one queue."""
    message = JobFilter(queue=queue)
    for option in sorted(options.keys() & _FILTER_FIELDS.keys()):
        field, convert = _FILTER_FIELDS[option]
        with option_values.naming(option):
            condition = JobFilter(**{field: convert(options[option])})
        if not condition.ListFields():
            raise ValueError(f"{option}: must not be empty")
        message.MergeFrom(condition)
    return message


def _states(names: Sequence[str]) -> list[int]:
    if isinstance(names, str):
        raise TypeError(f"must be a list, such as [{names!r}]")
    return list(map(option_values.one_of(types_pb2.JobState), names))


_FILTER_FIELDS: Final[Mapping[str, tuple[str, Callable[[Any], Any]]]] = {
    "states": ("states", _states),
    "labels": ("labels", option_values.string_map),
    "finish_reason": ("finish_reason", option_values.one_of(types_pb2.FinishReason)),
    **{
        name: (name, option_values.text)
        for name in (
            "name",
            "group_id",
            "scheduler",
            "flow_id",
            "error",
            "error_group",
            "worker_id",
            "custom_id",
        )
    },
    "retrying": ("retrying", option_values.flag),
    **{
        name: (f"{name}_at_ms", option_values.instant_ms)
        for name in ("created_after", "created_before", "finished_after", "finished_before")
    },
}
