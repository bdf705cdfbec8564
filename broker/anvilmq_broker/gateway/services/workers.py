"""Handlers of the unary WorkerService RPCs. The Work stream reuses their batch parsing."""

from collections.abc import AsyncIterator, Iterable

import msgspec

from anvilmq_broker.domain.client_ids import unscoped
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.attempts import (
    Claim,
    Claimed,
    Delivery,
    Renew,
    Renewed,
    Reported,
    Settle,
    Settled,
    Settlement,
)
from anvilmq_broker.domain.messages.common import Done, LeaseRef
from anvilmq_broker.domain.messages.workers import (
    DrainWorker,
    ListWorkers,
    Undeliver,
    WorkerPage,
    WorkerRecord,
)
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.state import InterruptCause
from anvilmq_broker.gateway import limits, status, validate
from anvilmq_broker.gateway.auth import disclosure
from anvilmq_broker.gateway.context import Call, Context
from anvilmq_broker.gateway.convert.common import proto_enum
from anvilmq_broker.gateway.convert.deliveries import (
    append_deliveries,
    append_interrupts,
    count_fitting,
    lease_of,
)
from anvilmq_broker.gateway.convert.policies import parse_lease_options, parse_retention
from anvilmq_broker.gateway.convert.reports import parse_log_lines, parse_progress
from anvilmq_broker.gateway.convert.settlements import SettlementParser, parse_lease
from anvilmq_broker.gateway.convert.workers import parse_worker, worker_message
from anvilmq_broker.gateway.errors import (
    Rejected,
    low_memory,
    scope_missing,
    too_many_entries,
    with_index,
    with_prefix,
)
from anvilmq_broker.gateway.services import jobs
from anvilmq_proto.v1 import types_pb2
from anvilmq_proto.v1 import worker_service_pb2 as pb


class SettleBatch(msgspec.Struct):
    """A validated batch of settlements.

    Attributes:
        seq: The client's sequence number, which the response echoes.
        count: Number of settlements in the request.
        command: The command for the valid settlements, or None if there are none.
        request_indexes: The request index of each item in the command, or None if all items were
            valid.
        rejections: Errors for the invalid settlements.
    """

    seq: int
    count: int
    command: Settle | None
    request_indexes: list[int] | None
    rejections: list[Rejection]

    def response(self, outcome: Settled, call: Call) -> pb.SettleJobsResponse:
        """Merge the engine's result with the validation errors, in request order."""
        rejected = [
            disclosure.for_caller(rejection, call.caller, call.scopes)
            for rejection in outcome.rejected
        ]
        if self.request_indexes is None:
            response = pb.SettleJobsResponse(seq=self.seq, states=proto_enum(outcome.states))
            response.errors.extend(
                status.item_error(rejection, rejection.index) for rejection in rejected
            )
            return response
        states = [0] * self.count
        for index, state in zip(self.request_indexes, outcome.states, strict=True):
            states[index] = state
        errors = [
            *self.rejections,
            *(
                with_index(rejection, self.request_indexes[rejection.index])
                for rejection in rejected
            ),
        ]
        errors.sort(key=lambda rejection: rejection.index)
        response = pb.SettleJobsResponse(seq=self.seq, states=proto_enum(states))
        response.errors.extend(
            status.item_error(rejection, rejection.index) for rejection in errors
        )
        return response


class RenewBatch(msgspec.Struct):
    """A validated batch of lease renewals. Malformed leases are not sent to the engine."""

    seq: int
    command: Renew
    malformed: list[types_pb2.Lease]

    def response(self, outcome: Renewed) -> pb.RenewLeasesResponse:
        """Build the response, which reports malformed leases as lost."""
        response = pb.RenewLeasesResponse(seq=self.seq)
        append_interrupts(response.interrupts, outcome.interrupts)
        append_lost_interrupts(response.interrupts, self.malformed)
        return response


async def claim_jobs(
    context: Context, call: Call, request: pb.ClaimJobsRequest
) -> pb.ClaimJobsResponse:
    """Lease up to `max_jobs` jobs to a worker that has no session."""
    worker = parse_worker(request.worker, call.caller)
    validate.batch(len(request.queues), "queues", limits.MAX_POOL_QUEUES, too_many_entries)
    queues = [
        validate.queue(queue, f"queues[{index}]") for index, queue in enumerate(request.queues)
    ]
    for queue in queues:
        call.caller.require(call.scopes, queue)
    max_jobs = validate.number(request.max_jobs, "max_jobs", 1, limits.MAX_CLAIM_JOBS)
    requested_ms = validate.number(request.wait_ms, "wait_ms", 0, limits.MAX_WAIT_MS)
    claim_id = validate.plain_text(request.claim_id, "claim_id", limits.MAX_PRODUCER_ID_BYTES)
    wait_ms = call.wait_ms(requested_ms, context.clock.monotonic_ms())
    claim = Claim(worker, queues, max_jobs, wait_ms, claim_id, parse_lease_options(request, ""))
    # If a claim without an ID is cancelled, the IPC client returns its jobs without using up an
    # attempt.
    claimed = await context.long_poll(
        context.submit(claim, Claimed), lambda: call.reauthorize(queues)
    )
    try:
        # A repeated claim ID returns the original jobs, which may be from other queues.
        call.reauthorize({delivery.queue for delivery in claimed.deliveries})
    except Rejected:
        # The jobs of a claim with an ID stay leased, because a retry with a rotated token may have
        # received them.
        if not claim_id:
            _undeliver(context, claimed.deliveries)
        raise
    count = count_fitting(claimed.deliveries, limits.MAX_FRAME_BYTES, limits.MAX_CLAIM_JOBS)
    _undeliver(context, claimed.deliveries[count:])
    response = pb.ClaimJobsResponse()
    append_deliveries(response.deliveries, claimed.deliveries[:count])
    if context.usage.unread and not context.usage.admits_response(call.source, response.ByteSize()):
        # The jobs of a claim with an ID stay leased, because a retry returns them.
        if not claim_id:
            _undeliver(context, claimed.deliveries[:count])
        raise low_memory()
    return response


async def settle_jobs(
    context: Context, call: Call, request: pb.SettleJobsRequest
) -> pb.SettleJobsResponse:
    """Record the outcomes of up to 1,000 attempts. Each one succeeds or fails independently."""
    batch = settle_batch(request, context.limits)
    if batch.command is None:
        return batch.response(Settled(b""), call)
    return batch.response(await context.submit(batch.command, Settled), call)


async def renew_leases(
    context: Context, _call: Call, request: pb.RenewLeasesRequest
) -> pb.RenewLeasesResponse:
    """Extend up to 1,000 leases."""
    batch = renew_batch(request)
    return batch.response(await context.submit(batch.command, Renewed))


async def report_progress(
    context: Context, call: Call, request: pb.ReportProgressRequest
) -> pb.ReportProgressResponse:
    """Store a job's progress."""
    await context.submit(
        parse_progress(request, await _unleased_target(context, call, request)), Done
    )
    return pb.ReportProgressResponse()


async def append_job_logs(
    context: Context, call: Call, request: pb.AppendJobLogsRequest
) -> pb.AppendJobLogsResponse:
    """Store a job's log lines."""
    report = parse_log_lines(request, await _unleased_target(context, call, request))
    result = await context.submit(msgspec.structs.replace(report, count_lines=True), Reported)
    return pb.AppendJobLogsResponse(line_count=result.line_count)


async def _unleased_target(
    context: Context, call: Call, request: pb.ReportProgressRequest | pb.AppendJobLogsRequest
) -> LeaseRef | None:
    """Authorize the job's queue if the request has no lease to prove its right to write."""
    if not request.without_lease:
        return None
    ref = await jobs.find_ref(context, call, request.job_id)
    return LeaseRef(ref.number, ref.created_ms, "")


async def list_workers(
    context: Context, call: Call, request: pb.ListWorkersRequest
) -> pb.ListWorkersResponse:
    """Return a page of the workers that serve the caller's queues."""
    if request.queue:
        validate.queue(request.queue)
    allowed = None if request.queue else call.allowed
    after = context.pages.position(request, str) or ""
    query = ListWorkers(request.queue, validate.page_size(request.page_size), after, allowed)
    page = await context.query(query, WorkerPage)
    workers = [] if request.count_only else [worker_message(worker) for worker in page.workers]
    patterns = call.allowed
    for worker in workers:
        for pool in worker.pools:
            # A worker can also serve queues that the caller may not see.
            pool.queues[:] = [name for name in pool.queues if queue_scope.allowed(name, patterns)]
    return pb.ListWorkersResponse(
        workers=workers,
        count=len(page.workers) if request.count_only else 0,
        next_page_token=context.pages.token(request, page.next or None),
    )


async def drain_worker(
    context: Context, call: Call, request: pb.DrainWorkerRequest
) -> pb.DrainWorkerResponse:
    """Ask a worker to finish its jobs and exit. This needs authorization for all of its queues."""
    worker_id = validate.name(request.worker_id, "worker_id")
    reason = validate.text(request.reason, "reason", limits.MAX_REASON_BYTES)
    # The engine reports WORKER_NOT_FOUND if there is no such session.
    for scoped_id in await _sessions_to_drain(context, call, worker_id) or [worker_id]:
        await context.submit(DrainWorker(scoped_id, reason), Done)
    return pb.DrainWorkerResponse()


def settle_batch(
    request: pb.SettleJobsRequest,
    bounds: limits.Limits,
    path: str = "",
    *,
    may_linger: bool = False,
) -> SettleBatch:
    """Validate each settlement independently. Raises Rejected only if the request as a whole is
    invalid.

    With `may_linger`, the engine may delay the commit briefly to combine it with other writes.
    """
    validate.batch(len(request.settlements), f"{path}settlements", limits.MAX_SETTLE_BATCH)
    seq = validate.number(request.seq, f"{path}seq", 0, limits.MAX_INTEGER)
    valid: list[Settlement] = []
    request_indexes: list[int] | None = None
    rejections: list[Rejection] = []
    parse = SettlementParser(bounds).parse
    for index, item in enumerate(request.settlements):
        try:
            valid.append(parse(item))
        except Rejected as error:
            rejections.append(with_index(error.rejection, index))
            if request_indexes is None:
                request_indexes = list(range(index))
        else:
            if request_indexes is not None:
                request_indexes.append(index)
    retention = (
        parse_retention(request.retention, f"{path}retention")
        if request.HasField("retention")
        else None
    )
    command = Settle(valid, may_linger, retention) if valid else None
    return SettleBatch(seq, len(request.settlements), command, request_indexes, rejections)


def renew_batch(request: pb.RenewLeasesRequest, worker_id: str = "", path: str = "") -> RenewBatch:
    """Validate a renewal request, or raise Rejected. An idle worker may list no leases."""
    if request.leases:
        validate.batch(len(request.leases), f"{path}leases", limits.MAX_SETTLE_BATCH)
    seq = validate.number(request.seq, f"{path}seq", 0, limits.MAX_INTEGER)
    valid, malformed = parse_leases(request.leases, f"{path}leases")
    return RenewBatch(seq, Renew(valid, worker_id), malformed)


def parse_leases(
    items: Iterable[types_pb2.Lease], path: str
) -> tuple[list[LeaseRef], list[types_pb2.Lease]]:
    """Separate well-formed and malformed leases. Raises Rejected for an empty job ID or token."""
    valid: list[LeaseRef] = []
    malformed: list[types_pb2.Lease] = []
    for index, item in enumerate(items):
        try:
            valid.append(parse_lease(item))
        except Rejected as error:
            if error.rejection.reason != "LEASE_LOST":
                raise Rejected(with_prefix(error.rejection, f"{path}[{index}].")) from None
            malformed.append(item)
    return valid, malformed


def append_lost_interrupts(
    target: Iterable[pb.Interrupt], malformed: Iterable[types_pb2.Lease]
) -> None:
    """Append a LEASE_LOST interrupt for each malformed lease."""
    for lease in malformed:
        target.add(  # type: ignore[attr-defined]
            job_id=lease.job_id, lease_token=lease.lease_token, cause=InterruptCause.LEASE_LOST
        )


def _undeliver(context: Context, deliveries: list[Delivery]) -> None:
    if deliveries and context.ready:
        context.broker.attach(Undeliver(0, [lease_of(delivery) for delivery in deliveries]))


async def _sessions_to_drain(context: Context, call: Call, worker_id: str) -> list[str]:
    """Return the full IDs of the workers with this ID that have a session the caller may drain.

    Several clients can use the same worker ID, so a full ID also has a tag for the client's
    identity. The caller must be authorized for all of a worker's queues. If authorization fails
    for some worker and there is no other to drain, this raises an error.
    """
    sessions: list[str] = []
    denied: list[str] = []
    async for worker in _all_workers(context):
        if unscoped(worker.identity.worker_id) != worker_id:
            continue
        queues = [queue for pool in worker.pools for queue in pool.queues]
        unauthorized = [queue for queue in queues if not call.caller.allows(call.scopes, queue)]
        if unauthorized:
            denied += unauthorized
        elif worker.session:
            sessions.append(worker.identity.worker_id)
    if denied and not sessions:
        raise scope_missing(call.caller.name, call.scopes, denied[0])
    return sessions


async def _all_workers(context: Context) -> AsyncIterator[WorkerRecord]:
    after = ""
    while True:
        page = await context.query(ListWorkers(limit=limits.MAX_PAGE_SIZE, after=after), WorkerPage)
        for worker in page.workers:
            yield worker
        if not (after := page.next):
            return
