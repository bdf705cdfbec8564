"""JobService handlers."""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

import msgspec

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.filters import MAX_SCANNED_ROWS
from anvilmq_broker.domain.messages.adding import AddedJobs, AddJobs, Earlier, NewJob
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.jobs import (
    CancelJob,
    CancelledJob,
    DeletedJobs,
    DeleteJob,
    GetJob,
    JobFilter,
    JobFound,
    JobPage,
    JobRecord,
    ListJobLogs,
    ListJobs,
    LogPage,
    WaitJob,
)
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.state import TERMINAL, State
from anvilmq_broker.gateway import limits, status, validate
from anvilmq_broker.gateway.context import Call, Context
from anvilmq_broker.gateway.convert.common import format_job_id, proto_enum
from anvilmq_broker.gateway.convert.job_specs import parse_job_spec
from anvilmq_broker.gateway.convert.jobs import error_group_message, job_message, parse_job_filter
from anvilmq_broker.gateway.convert.reports import log_line_message
from anvilmq_broker.gateway.errors import (
    QueuesChanged,
    Rejected,
    batch_too_large,
    invalid,
    with_index,
    with_prefix,
)
from anvilmq_proto.v1 import job_service_pb2 as pb
from anvilmq_proto.v1 import types_pb2

BATCH_LEVEL_REASONS: Final = frozenset(
    {
        "SEQUENCE_STALE",
        "OVERLOADED",
        "STORAGE_FULL",
        "NOT_READY",
        "DRAINING",
        "MAINTENANCE",
        "BATCH_TOO_LARGE",
    }
)
"""Reasons that apply to a whole batch. Any other rejection refers to one item by its index."""

BULK_FIELD: Final = "jobs"


class BatchRejected(Exception):
    """A batch was rejected and nothing was written. `index` is the offending item, or None for the
    whole batch.
    """

    def __init__(self, rejection: Rejection, index: int | None) -> None:
        super().__init__(rejection.message)
        self.rejection = rejection
        self.index = index


class Batch(msgspec.Struct):
    """A validated batch of jobs.

    Attributes:
        command: The command that adds the valid jobs, or None if there are none.
        count: Number of jobs in the request.
        request_indexes: The request index of each job in the command, or None if all jobs were
            valid.
        rejections: Errors for the invalid jobs.
    """

    command: AddJobs | None
    count: int
    request_indexes: list[int] | None
    rejections: list[Rejection]


async def add_job(context: Context, call: Call, request: pb.AddJobRequest) -> pb.AddJobResponse:
    """Add one job."""
    if not request.HasField("job"):
        raise invalid("job", "is required")
    try:
        new = parse_job_spec(request.job, context.limits, context.shapes)
        call.caller.require(call.scopes, new.queue)
        added = await context.submit(AddJobs([new]), AddedJobs, call.source)
    except Rejected as error:
        raise Rejected(with_prefix(error.rejection, "job.")) from None
    if added.earlier:
        duplicate = added.earlier[0]
        return pb.AddJobResponse(
            job_id=format_job_id(duplicate.ref),
            state=proto_enum(duplicate.state),
            existing=True,
            matched_by=proto_enum(duplicate.matched_by),
        )
    state = added.states[0] if added.states else State.WAITING
    return pb.AddJobResponse(
        job_id=ids.encode(added.created_ms, added.first_number),
        state=proto_enum(state),
        replaced_job_id=format_job_id(added.replaced[0]) if added.replaced else None,
    )


async def add_job_bulk(
    context: Context, call: Call, request: pb.AddJobBulkRequest
) -> pb.AddJobBulkResponse:
    """Add up to 1,000 jobs in one transaction."""
    try:
        batch = prepare(context, call, request, request.ByteSize())
        response = pb.AddJobBulkResponse()
        fill(response, batch, await _send(context, call, batch))
    except BatchRejected as error:
        if error.index is None:
            raise Rejected(error.rejection) from None
        rejection = with_prefix(error.rejection, f"{BULK_FIELD}[{error.index}].")
        raise status.failure(rejection, index=error.index) from None
    return response


def prepare(context: Context, call: Call, request: Any, size: int) -> Batch:
    """Validate an AddJobBulkRequest or AddJobStreamRequest of `size` bytes, or raise
    BatchRejected.
    """
    specs, producer_id, seq = request.jobs, request.producer_id, request.seq
    atomic = request.atomic != pb.ATOMICITY_PER_ITEM
    try:
        validate.batch(len(specs), BULK_FIELD, limits.MAX_BULK_JOBS)
        if size > limits.MAX_BULK_BYTES:
            raise batch_too_large(BULK_FIELD, size, limits.MAX_BULK_BYTES, "bytes")
        if producer_id or seq:
            _check_producer(producer_id, seq)
    except Rejected as error:
        raise BatchRejected(error.rejection, None) from None
    jobs: list[NewJob] = []
    request_indexes: list[int] | None = None
    rejections: list[Rejection] = []
    new_job, bounds, shapes, allowed = parse_job_spec, context.limits, context.shapes, None
    for index, spec in enumerate(specs):
        try:
            new = new_job(spec, bounds, shapes)
            if new.queue is not allowed:
                call.caller.require(call.scopes, new.queue)
                allowed = new.queue
            jobs.append(new)
        except Rejected as error:
            if atomic:
                raise BatchRejected(with_index(error.rejection, index), index) from None
            rejections.append(with_index(error.rejection, index))
            if request_indexes is None:
                request_indexes = list(range(index))
        else:
            if request_indexes is not None:
                request_indexes.append(index)
    command = AddJobs(jobs, atomic, call.caller.scoped(producer_id), seq) if jobs else None
    return Batch(command, len(specs), request_indexes, rejections)


def batch_rejection(batch: Batch, rejection: Rejection) -> BatchRejected:
    """Translate an engine rejection to request indexes. NOT_READY is raised instead, because it
    fails the call.
    """
    if rejection.reason == "NOT_READY":
        raise Rejected(rejection)
    if rejection.reason in BATCH_LEVEL_REASONS:
        return BatchRejected(rejection, None)
    index = _request_index(batch, rejection.index)
    return BatchRejected(with_index(rejection, index), index)


def fill(response: Any, batch: Batch, added: AddedJobs) -> None:
    """Write job IDs, duplicates and errors to an AddJobBulkResponse or AddJobStreamResponse."""
    if not (added.earlier or added.rejected or added.replaced or batch.rejections):
        response.job_ids.extend(ids.encode_run(added.created_ms, added.first_number, batch.count))
        return
    rejections = [
        *batch.rejections,
        *(
            with_index(rejection, _request_index(batch, rejection.index))
            for rejection in added.rejected
        ),
    ]
    rejections.sort(key=lambda rejection: rejection.index)
    earlier = {_request_index(batch, duplicate.index): duplicate for duplicate in added.earlier}
    response.job_ids.extend(
        _ids(batch.count, added, earlier, {rejection.index for rejection in rejections})
    )
    for index in sorted(earlier):
        duplicate = earlier[index]
        response.earlier.add(
            index=index, existing=True, matched_by=duplicate.matched_by, state=duplicate.state
        )
    if added.replaced:
        for index, replaced in added.replaced.items():
            response.earlier.add(
                index=_request_index(batch, index), replaced_job_id=format_job_id(replaced)
            )
        response.earlier.sort(key=lambda entry: entry.index)
    response.errors.extend(
        status.item_error(rejection, rejection.index) for rejection in rejections
    )


async def get_job(context: Context, call: Call, request: pb.GetJobRequest) -> pb.GetJobResponse:
    """Return a job, including the reason it is waiting."""
    full = request.view != types_pb2.JOB_VIEW_BASIC
    job_id = (
        await _resolve_custom_id(context, call, request) if request.custom_id else request.job_id
    )
    record = await _find(context, call, job_id, full=full, wait=True)
    return pb.GetJobResponse(
        job=job_message(record, context.clock.wall_ms(), full=full),
        pinned_spec_hashes=record.pinned_spec_hashes,
    )


async def _resolve_custom_id(context: Context, call: Call, request: pb.GetJobRequest) -> str:
    if request.job_id:
        raise invalid("custom_id", "cannot be combined with job_id; set only one of them")
    queue, custom_id = validate.queue(request.queue), validate.key(request.custom_id, "custom_id")
    call.caller.require(call.scopes, queue)
    page = await context.query(
        ListJobs(JobFilter(queue=queue, custom_id=custom_id), skip_total=True), JobPage
    )
    if not page.jobs:
        message = f"queue {queue!r} has no job with custom ID {custom_id!r}; it was removed or never existed"
        raise Rejected(
            Rejection(
                "JOB_NOT_FOUND", message, "custom_id", {"queue": queue, "custom_id": custom_id}
            )
        )
    return ids.encode(page.jobs[0].created_ms, page.jobs[0].number)


async def wait_job(context: Context, call: Call, request: pb.WaitJobRequest) -> pb.WaitJobResponse:
    """Return a job when it finishes or when `wait_ms` has elapsed, whichever comes first."""
    requested_ms = validate.number(request.wait_ms, "wait_ms", 0, limits.MAX_WAIT_MS)
    full = request.view != types_pb2.JOB_VIEW_BASIC
    ref = validate.job_id(request.job_id)
    wait_ms = call.wait_ms(requested_ms, context.clock.monotonic_ms())
    record = await _wait(context, call, ref, wait_ms, full=full)
    call.reauthorize([record.queue])
    finished = record.state >= State.COMPLETED
    return pb.WaitJobResponse(
        job=job_message(record, context.clock.wall_ms(), full=full), finished=finished
    )


async def list_jobs(
    context: Context, call: Call, request: pb.ListJobsRequest
) -> pb.ListJobsResponse:
    """Return a page of the jobs that match a filter."""
    allowed = None if request.filter.queue else call.allowed
    full = request.view == types_pb2.JOB_VIEW_FULL
    if request.by_finish_time and not (
        request.filter.states and set(request.filter.states) <= TERMINAL
    ):
        raise invalid(
            "filter.states",
            "must list only completed, failed and cancelled when by_finish_time is set",
        )
    has_time = request.by_finish_time or request.group_errors
    position = context.pages.position(request, tuple[int, int] if has_time else int)
    after, after_finished_ms = position if has_time and position else (position, 0)
    query = ListJobs(
        parse_job_filter(request.filter, allowed),
        validate.page_size(request.page_size),
        after,
        request.oldest_first,
        full,
        request.skip_total,
        validate.number(request.scan_limit, "scan_limit", 0, MAX_SCANNED_ROWS),
        by_finish_time=request.by_finish_time,
        after_finished_ms=after_finished_ms,
        previews=request.include_previews,
        group_errors=request.group_errors,
        split_messages=request.split_messages,
        skip=validate.number(request.skip, "skip", 0, limits.MAX_INTEGER),
    )
    page = await context.query(query, JobPage)
    now_ms = context.clock.wall_ms()
    position = (page.next, page.next_finished_ms) if has_time and page.next else page.next
    jobs = [job_message(record, now_ms, full=full) for record in page.jobs]
    for job in jobs if request.omit_payloads else ():
        job.data = job.result = b""
    return pb.ListJobsResponse(
        jobs=jobs,
        error_groups=map(error_group_message, page.error_groups),
        next_page_token=context.pages.token(request, position),
        total=page.total,
        total_is_capped=page.total_is_capped,
        skipped=page.skipped,
    )


async def list_job_logs(
    context: Context, call: Call, request: pb.ListJobLogsRequest
) -> pb.ListJobLogsResponse:
    """Return a page of a job's log, oldest line first."""
    size = validate.page_size(request.page_size)
    after = context.pages.position(request, int) or 0
    ref = await find_ref(context, call, request.job_id)
    if request.HasField("skip"):
        skip = validate.number(request.skip, "skip", 0, limits.MAX_INTEGER)
        whole_log = await context.query(ListJobLogs(ref, retention.LOG_LINES_KEPT, after), LogPage)
        lines = whole_log.lines
        return pb.ListJobLogsResponse(
            lines=map(log_line_message, lines[skip : skip + size]), total=len(lines)
        )
    page = await context.query(ListJobLogs(ref, size, after), LogPage)
    return pb.ListJobLogsResponse(
        lines=[log_line_message(line) for line in page.lines],
        next_page_token=context.pages.token(request, page.next),
    )


async def cancel_job(
    context: Context, call: Call, request: pb.CancelJobRequest
) -> pb.CancelJobResponse:
    """Cancel a job. A finished job is left unchanged."""
    reason = validate.text(request.reason, "reason", limits.MAX_REASON_BYTES)
    ref = await find_ref(context, call, request.job_id)
    command = CancelJob(
        ref,
        reason,
        request.cascade,
        call.allowed,
        request.force,
        call.caller.token_name,
        request.handler_removed,
    )
    result = await context.submit(command, CancelledJob, call.source)
    return pb.CancelJobResponse(
        state=proto_enum(result.state),
        signalled=result.signalled,
        ended_before=result.ended_before,
        warnings=result.warnings,
    )


def check_retry_options(request: pb.RetryJobRequest | pb.RetryJobsRequest) -> None:
    """Reject a retry whose options contradict each other."""
    if request.reset_attempts and request.keep_attempts:
        raise invalid(
            "keep_attempts", "cannot be combined with reset_attempts; set only one of them"
        )


async def delete_job(
    context: Context, call: Call, request: pb.DeleteJobRequest
) -> pb.DeleteJobResponse:
    """Delete a job and its descendants."""
    try:
        ref = await find_ref(context, call, request.job_id)
    except Rejected as error:
        if request.allow_missing and error.rejection.reason == "JOB_NOT_FOUND":
            return pb.DeleteJobResponse()
        raise
    command = DeleteJob(
        ref, request.force, request.allow_missing, call.allowed, request.keep_for_parent
    )
    result = await context.submit(command, DeletedJobs, call.source)
    return pb.DeleteJobResponse(deleted_count=result.count)


async def find_ref(context: Context, call: Call, job_id: str, *, notes_flow: bool = True) -> JobRef:
    """Parse a job ID, and check that the caller may access the job's queue.

    If the caller may access every queue (`call.allowed` is None), there is nothing to check. The
    returned reference can then name a job that does not exist.

    With `notes_flow`, also record the job's flow for the audit log. That must happen now, because
    the RPC may then delete the job.
    """
    ref = validate.job_id(job_id)
    if call.allowed is not None:
        await _find(context, call, job_id, full=False)
    if notes_flow:
        await note_flow(context, call, ref)
    return ref


async def note_flow(context: Context, call: Call, ref: JobRef) -> None:
    """Add a job's flow to the call's audit log line. A failed lookup does not affect the call."""
    if call.audited_flows is None:
        return
    with suppress(Rejected):
        query = GetJob(ref, full=False, wait=False, allowed=call.allowed)
        record = (await context.query(query, JobFound)).job
        if record.node is not None:
            call.audited_flows.append(record.node.flow)


async def _find(
    context: Context, call: Call, job_id: str, *, full: bool, wait: bool = False
) -> JobRecord:
    query = GetJob(validate.job_id(job_id), full, wait, call.allowed)
    record = (await context.query(query, JobFound)).job
    call.caller.require(call.scopes, record.queue)
    return record


async def _wait(
    context: Context, call: Call, ref: JobRef, wait_ms: int, *, full: bool
) -> JobRecord:
    """Wait for a job to finish. The caller must check that the token covers the job's queue."""
    deadline_ms = context.clock.monotonic_ms() + wait_ms
    while True:
        query = WaitJob(ref, wait_ms, full, call.allowed)
        authorize = partial(call.require_same_queues, query.allowed)
        try:
            return (await context.long_poll(context.query(query, JobFound), authorize)).job
        except QueuesChanged:
            # Only the engine knows the job's queue, so it must check the new patterns.
            wait_ms = max(0, int(deadline_ms - context.clock.monotonic_ms()))


async def _send(context: Context, call: Call, batch: Batch) -> AddedJobs:
    if batch.command is None:
        return AddedJobs(0, 0)
    try:
        return await context.submit(batch.command, AddedJobs, call.source)
    except Rejected as error:
        raise batch_rejection(batch, error.rejection) from None


def _check_producer(producer_id: str, seq: int) -> None:
    validate.plain_text(producer_id, "producer_id", limits.MAX_PRODUCER_ID_BYTES)
    validate.number(seq, "seq", 0, limits.MAX_INTEGER)
    if not producer_id:
        raise invalid("producer_id", "is required when seq is set")
    if not seq:
        raise invalid("seq", "must be at least 1 when producer_id is set")


def _request_index(batch: Batch, index: int) -> int:
    return index if batch.request_indexes is None else batch.request_indexes[index]


def _ids(
    count: int, added: AddedJobs, earlier: dict[int, Earlier], rejected: set[int]
) -> Sequence[str]:
    fresh = count - len(earlier) - len(rejected)
    new = iter(ids.encode_run(added.created_ms, added.first_number, fresh))
    return [
        ""
        if index in rejected
        else format_job_id(earlier[index].ref)
        if index in earlier
        else next(new, "")
        for index in range(count)
    ]
