"""Handlers for the RPCs that act on all matching jobs.

Each call sends the engine a series of short commands, so other clients are served between them.
"""

from collections.abc import Collection, Sequence
from typing import Any, Final

from msgspec.structs import replace

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.admin import (
    BulkAction,
    BulkBatch,
    BulkCursor,
    BulkResult,
    PlannedRun,
)
from anvilmq_broker.domain.messages.jobs import JobFilter
from anvilmq_broker.domain.state import TERMINAL, State
from anvilmq_broker.gateway import limits, validate
from anvilmq_broker.gateway.context import Call, Context
from anvilmq_broker.gateway.convert.common import format_job_id
from anvilmq_broker.gateway.convert.jobs import parse_job_filter
from anvilmq_broker.gateway.errors import Rejected, invalid
from anvilmq_broker.gateway.services.jobs import check_retry_options
from anvilmq_proto.v1 import job_service_pb2 as job_pb
from anvilmq_proto.v1 import queue_service_pb2 as queue_pb

MAX_CALL_MS: Final = 10_000
"""Time after which a call returns a page token, even if it has not found enough matching jobs."""

_MAX_IDS: Final = 10_000
"""Number of listed jobs after which a call returns a page token."""
_UNFINISHED: Final = sorted(set(State) - TERMINAL)
_INACTIVE: Final = sorted(set(State) - {State.ACTIVE})

FilterRequest = (
    job_pb.RetryJobsRequest
    | job_pb.RedriveJobsRequest
    | job_pb.PromoteJobsRequest
    | job_pb.CancelJobsRequest
    | job_pb.DeleteJobsRequest
)
QueueRequest = (
    queue_pb.DrainQueueRequest | queue_pb.CleanQueueRequest | queue_pb.ObliterateQueueRequest
)


async def retry_jobs(
    context: Context, call: Call, request: job_pb.RetryJobsRequest
) -> job_pb.RetryJobsResponse:
    """Retry the finished jobs that match a filter."""
    states = _parse_states(request.filter.states or [State.FAILED], TERMINAL)
    check_retry_options(request)
    command = BulkBatch(
        BulkAction.RETRY,
        _job_filter(call, request, states),
        reset_attempts=request.reset_attempts,
        keep_attempts=request.keep_attempts,
        skip_compensated=not request.include_compensated,
        include_old=request.include_old,
        include_overtaken=request.include_overtaken,
    )
    result, page = await _run(context, call, request, command)
    return job_pb.RetryJobsResponse(
        retried_count=result.changed,
        planned_runs=map(_run_message, result.runs),
        **_retry_skip_fields(result),
        **page,
    )


def _run_message(run: PlannedRun) -> job_pb.PlannedRun:
    return job_pb.PlannedRun(
        flow_id=format_job_id(run.flow),
        name=run.name,
        run_time_ms=run.run_time_ms,
        time_zone=run.time_zone,
        steps=run.steps,
        step_count=run.step_count,
        skip_reason=run.skip_reason,
    )


async def redrive_jobs(
    context: Context, call: Call, request: job_pb.RedriveJobsRequest
) -> job_pb.RedriveJobsResponse:
    """Send back the dead letters that match a filter."""
    states = _parse_states(
        request.filter.states or [State.WAITING, State.DELAYED, State.FAILED], _INACTIVE
    )
    failed_in = request.failed_in and validate.queue(request.failed_in, "failed_in")
    command = BulkBatch(
        BulkAction.REDRIVE,
        _job_filter(call, request, states),
        failed_in=failed_in,
        skip_compensated=not request.include_compensated,
        include_old=request.include_old,
        include_overtaken=request.include_overtaken,
    )
    result, page = await _run(context, call, request, command)
    return job_pb.RedriveJobsResponse(
        redriven_count=result.changed,
        already_retried_count=result.already_retried,
        **_retry_skip_fields(result),
        **page,
    )


async def promote_jobs(
    context: Context, call: Call, request: job_pb.PromoteJobsRequest
) -> job_pb.PromoteJobsResponse:
    """Promote the delayed jobs that match a filter."""
    command = BulkBatch(
        BulkAction.PROMOTE,
        _job_filter(call, request, [State.DELAYED]),
        force=request.include_sleeping,
    )
    result, page = await _run(context, call, request, command)
    return job_pb.PromoteJobsResponse(promoted_count=result.changed, **page)


async def cancel_jobs(
    context: Context, call: Call, request: job_pb.CancelJobsRequest
) -> job_pb.CancelJobsResponse:
    """Cancel the unfinished jobs that match a filter."""
    states = _parse_states(request.filter.states or _UNFINISHED, _UNFINISHED)
    reason = validate.text(request.reason, "reason", limits.MAX_REASON_BYTES)
    command = BulkBatch(
        BulkAction.CANCEL, _job_filter(call, request, states), reason=reason, force=request.force
    )
    result, page = await _run(context, call, request, command)
    return job_pb.CancelJobsResponse(
        cancelled_count=result.changed,
        signalled_count=result.signalled,
        skipped_count=result.skipped,
        **page,
    )


async def delete_jobs(
    context: Context, call: Call, request: job_pb.DeleteJobsRequest
) -> job_pb.DeleteJobsResponse:
    """Delete the jobs that match a filter, and their descendants."""
    states = _parse_states(request.filter.states, list(State) if request.force else _INACTIVE)
    command = BulkBatch(BulkAction.DELETE, _job_filter(call, request, states), force=request.force)
    result, page = await _run(context, call, request, command)
    return job_pb.DeleteJobsResponse(deleted_count=result.changed, **_skip_fields(result), **page)


async def drain_queue(
    context: Context, call: Call, request: queue_pb.DrainQueueRequest
) -> queue_pb.DrainQueueResponse:
    """Delete a queue's waiting jobs. By default, those that have started before are kept."""
    states = [State.WAITING, State.DELAYED] if request.include_delayed else [State.WAITING]
    before_ms = validate.instant(request.before_at_ms, "before_at_ms")
    command = BulkBatch(
        BulkAction.DRAIN,
        replace(_queue_filter(call, request, states), before_ms=before_ms),
        include_started=request.include_started,
        remove_parents=request.remove_parents,
    )
    result, page = await _run(context, call, request, command)
    return queue_pb.DrainQueueResponse(removed_count=result.changed, **_skip_fields(result), **page)


async def clean_queue(
    context: Context, call: Call, request: queue_pb.CleanQueueRequest
) -> queue_pb.CleanQueueResponse:
    """Delete the jobs in a queue by state and age."""
    job_filter = replace(
        _queue_filter(call, request, _parse_states(request.states, _INACTIVE, "states")),
        name=request.name and validate.name(request.name),
        group_id=request.group_id and validate.key(request.group_id, "group_id"),
        prioritized=request.prioritized if request.HasField("prioritized") else None,
        before_ms=validate.instant(request.before_at_ms, "before_at_ms"),
    )
    age_ms = validate.duration(request.older_than_ms, "older_than_ms")
    command = BulkBatch(
        BulkAction.CLEAN,
        job_filter,
        older_than_ms=age_ms,
        include_ids=request.include_ids,
        remove_parents=request.remove_parents,
        keep_for_parent=request.keep_for_parent,
    )
    result, page = await _run(context, call, request, command)
    return queue_pb.CleanQueueResponse(
        removed_count=result.changed, removed_ids=result.ids, **_skip_fields(result), **page
    )


async def obliterate_queue(
    context: Context, call: Call, request: queue_pb.ObliterateQueueRequest
) -> queue_pb.ObliterateQueueResponse:
    """Delete a queue and everything in it."""
    command = BulkBatch(
        BulkAction.OBLITERATE,
        _queue_filter(call, request, []),
        force=request.force,
        remove_schedulers=request.remove_schedulers,
        keep_for_parent=request.keep_for_parent,
    )
    if request.confirm != request.queue:
        raise Rejected(
            Rejection(
                "CONFIRMATION_MISMATCH", f"must be the queue's name, {request.queue!r}", "confirm"
            )
        )
    result, page = await _run(context, call, request, command)
    return queue_pb.ObliterateQueueResponse(removed_count=result.changed, **page)


async def _run(
    context: Context, call: Call, request: FilterRequest | QueueRequest, command: BulkBatch
) -> tuple[BulkResult, dict[str, Any]]:
    """Run batches up to the request's limit. Return their totals and the response's paging fields.

    The call stops early if it runs out of time, or has collected as many job IDs as a response may
    list.
    """
    limit = min(
        validate.number(request.limit, "limit", 0, limits.MAX_INTEGER), limits.MAX_ADMIN_BATCH
    )
    if limit == 0:
        # The request has no limit. A dry run changes nothing, so it may go beyond the usual
        # maximum.
        limit = limits.MAX_INTEGER if request.dry_run else limits.MAX_ADMIN_BATCH
    started_ms = context.clock.monotonic_ms()
    deadline_ms = started_ms + call.wait_ms(MAX_CALL_MS, started_ms)
    total = BulkResult(next=context.pages.position(request, BulkCursor))
    remaining = limit
    while remaining > 0:
        command = replace(command, limit=remaining, cursor=total.next, dry_run=request.dry_run)
        batch = await context.submit(command, BulkResult, call.source)
        if call.audited_flows is not None:
            call.audited_flows += batch.flows
        total = BulkResult(
            changed=total.changed + batch.changed,
            signalled=total.signalled + batch.signalled,
            skipped=total.skipped + batch.skipped,
            skip_reasons=batch.skip_reasons | total.skip_reasons,
            next=batch.next,
            ids=total.ids + batch.ids,
            handled=total.handled + batch.handled,
            warnings=tuple(dict.fromkeys(total.warnings + batch.warnings)),
            runs=total.runs + batch.runs,
            already_retried=total.already_retried + batch.already_retried,
            old_failures=total.old_failures + batch.old_failures,
            overtaken=total.overtaken + batch.overtaken,
        )
        # Skipped jobs do not count toward the limit. Otherwise a client that repeats the call
        # without a page token could spend its whole limit on the same skipped jobs every time.
        remaining = limit - total.changed - total.signalled
        listed_steps = sum(1 + len(run.steps) for run in total.runs)
        listed_ids = len(total.ids) + len(total.handled) + listed_steps
        if (
            total.next is None
            or listed_ids >= _MAX_IDS
            or context.clock.monotonic_ms() >= deadline_ms
        ):
            break
    return total, {
        "more": total.next is not None,
        "next_page_token": context.pages.token(request, total.next),
    }


def _skip_fields(result: BulkResult) -> dict[str, Any]:
    return {"skipped_count": result.skipped, "skip_reasons": result.skip_reasons}


def _retry_skip_fields(result: BulkResult) -> dict[str, Any]:
    """Return the response fields that list the jobs skipped by a bulk retry or redrive, and its
    warnings.
    """
    return {
        **_skip_fields(result),
        # `ids` has the jobs that were skipped because their compensation may have undone their
        # work. `handled` has the jobs whose flow or calling handler has already dealt with the
        # failure.
        "compensated_job_ids": result.ids,
        "handled_job_ids": result.handled,
        "warnings": result.warnings,
        "old_failure_count": result.old_failures,
        "overtaken_count": result.overtaken,
    }


def _job_filter(call: Call, request: FilterRequest, states: list[State]) -> JobFilter:
    if not (request.filter.queue or request.all_queues):
        raise invalid("filter.queue", "is required unless all_queues is set")
    if request.filter.queue and request.all_queues:
        raise invalid("all_queues", "cannot be combined with filter.queue; set only one of them")
    if request.filter.search:
        raise invalid(
            "filter.search", "is supported only by ListJobs; filter by name or labels instead"
        )
    job_filter = parse_job_filter(request.filter, call.allowed)
    if job_filter.finish_reason != request.filter.finish_reason:
        # Ignoring an unknown value, as ListJobs does, would change more jobs than the client
        # selected.
        raise invalid("filter.finish_reason", "must be a valid finish reason")
    return replace(job_filter, states=states)


def _queue_filter(call: Call, request: QueueRequest, states: list[State]) -> JobFilter:
    return JobFilter(queue=validate.queue(request.queue), states=states, allowed=call.allowed)


def _parse_states(
    states: Sequence[int], accepted: Collection[State], field: str = "filter.states"
) -> list[State]:
    names = ", ".join(state.name.lower() for state in sorted(accepted))
    if not states:
        raise invalid(field, f"is required; set one or more of {names}")
    for index, state in enumerate(states):
        if state not in accepted:
            raise invalid(f"{field}[{index}]", f"must be one of {names}")
    return sorted(set(map(State, states)))
