"""Pending adds, the frames that carry them, and the delivery of results to their callers."""

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

import msgspec
from google.protobuf.internal.containers import RepeatedCompositeFieldContainer

from anvilmq import errors
from anvilmq._transport import method_returning, waiters
from anvilmq._transport.restarts import Caller
from anvilmq_proto.v1 import job_service_pb2, types_pb2

ADD_STREAM: Final = method_returning(job_service_pb2.AddJobStreamResponse)

BatchResponse = job_service_pb2.AddJobStreamResponse | job_service_pb2.AddJobBulkResponse


class Duplicate(NamedTuple):
    """The result of an add that matched or replaced an existing job."""

    job_id: str
    existing: bool
    matched_by: int
    replaced_job_id: str


Added = str | Duplicate
"""The result of a successful add. A string is the ID of a new job."""


class EncodedJob(NamedTuple):
    """A serialized `JobSpec` and its separate payload.

    Keeping them apart lets jobs of one definition share a spec and avoids an extra copy of each
    payload.
    """

    spec: bytes
    data: bytes


def put_jobs(
    jobs: RepeatedCompositeFieldContainer[types_pb2.JobSpec], encoded: Iterable[EncodedJob]
) -> None:
    """Append jobs to a request's repeated field."""
    add = jobs.add
    for spec, data in encoded:
        job = add()
        job.MergeFromString(spec)
        job.data = data


class BufferedJob(msgspec.Struct, eq=False):
    """A job that is waiting to be sent, or a placeholder (ticket) for a caller that is waiting for
    buffer space.

    Attributes:
        job: The job to send, or None for a ticket.
        deadline: Monotonic time at which the caller times out.
        caller: The running job that is adding this one, if it may wait beyond the deadline.
        resolved: Whether the result has been dispatched to the caller. Only the thread that handles
            its frame sets this.
    """

    job: EncodedJob | None
    size: int
    deadline: float
    future: waiters.Waiter[Added]
    caller: Caller | None = None
    serial: int = 0
    resolved: bool = False

    @property
    def abandoned(self) -> bool:
        """Whether the caller has stopped waiting."""
        return self.resolved or self.future.cancelled()


class Frame:
    """Entries that are sent together under one sequence number.

    `first_sent_at` is None as long as it is certain that the broker has not stored the frame.
    """

    __slots__ = ("entries", "first_sent_at", "message", "seq")

    def __init__(self, entries: list[BufferedJob], producer_id: str, seq: int) -> None:
        self.entries = entries
        self.seq = seq
        self.first_sent_at: float | None = None
        self.message = job_service_pb2.AddJobStreamRequest(
            atomic=job_service_pb2.ATOMICITY_PER_ITEM, producer_id=producer_id, seq=seq
        )
        put_jobs(self.message.jobs, [entry.job for entry in entries if entry.job is not None])

    @property
    def outcome(self) -> errors.Outcome:
        """The outcome to report to a caller that times out."""
        return "not_sent" if self.first_sent_at is None else "unknown"

    @property
    def abandoned(self) -> bool:
        """Whether every caller has stopped waiting."""
        return all(entry.abandoned for entry in self.entries)


def read_outcomes(count: int, response: BatchResponse) -> list[Added | Exception]:
    """Return a result or error for each of the `count` jobs in a request."""
    outcomes: list[Added | Exception] = list(response.job_ids)
    if len(outcomes) != count:
        return [
            errors.Internal(f"the broker returned {len(outcomes)} results for {count} jobs")
            for _ in range(count)
        ]
    for earlier in response.earlier:
        outcomes[earlier.index] = Duplicate(
            job_id=response.job_ids[earlier.index],
            existing=earlier.existing,
            matched_by=earlier.matched_by,
            replaced_job_id=earlier.replaced_job_id,
        )
    for error in response.errors:
        outcomes[error.index] = errors.from_item_error(error)
    return outcomes


def deliver(entries: Sequence[BufferedJob], outcomes: Sequence[Added | Exception]) -> None:
    """Resolve the future of each entry that has no result yet."""
    unresolved = []
    for entry, outcome in zip(entries, outcomes, strict=True):
        if not entry.resolved:
            entry.resolved = True
            unresolved.append((entry.future, outcome))
    waiters.resolve(unresolved)
