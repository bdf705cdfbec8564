"""Conversion of stored jobs and job filters."""

from typing import Final

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.client_ids import unscoped
from anvilmq_broker.domain.jobs.checkpoints import visible_time
from anvilmq_broker.domain.messages.attempts import ErrorInfo
from anvilmq_broker.domain.messages.common import JobRef, Node
from anvilmq_broker.domain.messages.flows import Child
from anvilmq_broker.domain.messages.jobs import (
    AttemptRecord,
    ErrorGroup,
    JobFilter,
    JobRecord,
    Wait,
)
from anvilmq_broker.domain.state import State
from anvilmq_broker.gateway import limits, validate
from anvilmq_broker.gateway.convert.checkpoints import append_checkpoints
from anvilmq_broker.gateway.convert.common import (
    JSON,
    blocked_message,
    enum_or_default,
    format_job_id,
    proto_enum,
    result_type,
)
from anvilmq_broker.gateway.convert.job_specs import idempotency_mode_of
from anvilmq_broker.gateway.convert.policies import policy_message
from anvilmq_broker.gateway.errors import invalid
from anvilmq_proto.v1 import job_service_pb2, types_pb2

_STATES: Final = frozenset(State)


def parse_job_filter(message: job_service_pb2.JobFilter, allowed: list[str] | None) -> JobFilter:
    """Parse a ListJobs filter. `allowed` holds the caller's queue patterns, or None for all."""
    if message.queue:
        validate.queue(message.queue, "filter.queue")
    if message.name:
        validate.name(message.name, "filter.name")
    for index, state in enumerate(message.states):
        if int(state) not in _STATES:
            raise invalid(f"filter.states[{index}]", "must be a valid job state")
    for bound in (
        "created_after",
        "created_before",
        "finished_before",
        "finished_after",
        "due_before",
    ):
        validate.instant(getattr(message, f"{bound}_at_ms"), f"filter.{bound}_at_ms")
    if message.custom_ids:
        validate.batch(len(message.custom_ids), "filter.custom_ids", limits.MAX_ADMIN_BATCH)
        if not message.queue:
            raise invalid("filter.queue", "is required when filter.custom_ids is set")
    if message.job_ids:
        validate.batch(len(message.job_ids), "filter.job_ids", limits.MAX_ADMIN_BATCH)
    if message.error_message and not message.error_group:
        raise invalid("filter.error_group", "is required when filter.error_message is set")
    return JobFilter(
        queue=message.queue,
        states=[State(state) for state in message.states],
        name=message.name,
        labels=validate.labels(message.labels, "filter.labels"),
        created_after_ms=message.created_after_at_ms,
        created_before_ms=message.created_before_at_ms,
        finished_before_ms=message.finished_before_at_ms,
        finish_reason=enum_or_default(types_pb2.FinishReason, message.finish_reason),
        search=validate.text(message.search, "filter.search", limits.MAX_KEY_BYTES),
        group_id=validate.plain_text(message.group_id, "filter.group_id", limits.MAX_KEY_BYTES),
        allowed=allowed,
        scheduler=validate.queue(message.scheduler, "filter.scheduler")
        if message.scheduler
        else "",
        flow=_parse_id(message.flow_id, "filter.flow_id", "flow") if message.flow_id else None,
        search_contents=message.search_contents,
        error=validate.text(message.error, "filter.error", limits.MAX_REASON_BYTES),
        error_group=validate.text(
            message.error_group, "filter.error_group", limits.MAX_REASON_BYTES
        ),
        retrying=message.retrying,
        prioritized=message.prioritized if message.HasField("prioritized") else None,
        priority=message.priority if message.HasField("priority") else None,
        due_before_ms=message.due_before_at_ms,
        finished_after_ms=message.finished_after_at_ms,
        worker_id=validate.name(message.worker_id, "filter.worker_id") if message.worker_id else "",
        custom_id=validate.plain_text(message.custom_id, "filter.custom_id", limits.MAX_KEY_BYTES),
        custom_ids=frozenset(
            validate.key(text, f"filter.custom_ids[{n}]")
            for n, text in enumerate(message.custom_ids)
        ),
        jobs=frozenset(
            _parse_id(text, f"filter.job_ids[{n}]", "job") for n, text in enumerate(message.job_ids)
        ),
        error_message=validate.text(
            message.error_message, "filter.error_message", limits.MAX_REASON_BYTES
        ),
    )


def error_group_message(group: ErrorGroup) -> job_service_pb2.ErrorGroup:
    return job_service_pb2.ErrorGroup(
        pattern=group.pattern,
        failed_count=group.failed,
        retrying_count=group.retrying,
        first_at_ms=group.first_at_ms,
        last_at_ms=group.last_at_ms,
        last_error=group.last_error,
        last_job_id=format_job_id(group.last_job),
        queues=sorted(group.queues),
        names=sorted(group.names),
        messages=sorted(group.messages),
    )


def _parse_id(text: str, field: str, subject: str) -> JobRef:
    decoded = ids.decode(text)
    if decoded is None:
        raise invalid(field, f"is not a valid {subject} ID")
    return JobRef(decoded[1], decoded[0])


def job_message(record: JobRecord, now_ms: int, *, full: bool) -> types_pb2.Job:
    """Convert a stored job. A delayed job that is due is reported as waiting.

    With `full`, the message includes the payload, result, policy and attempts.
    """
    due = record.state == State.DELAYED and record.due_at_ms <= now_ms
    message = types_pb2.Job(
        job_id=ids.encode(record.created_ms, record.number),
        queue=record.queue,
        name=record.name,
        state=proto_enum(State.WAITING if due else record.state),
        labels=record.labels or {},
        priority=record.priority,
        group_id=record.group_id,
        order_key=record.order_key if record.group_id else 0,
        attempt=record.attempt,
        starts=record.starts,
        stalled_count=record.stalled,
        starts_before_retry=record.past_starts,
        created_at_ms=record.created_ms,
        due_at_ms=visible_time(record.due_at_ms),
        started_at_ms=record.started_at_ms,
        finished_at_ms=record.finished_at_ms,
        expires_at_ms=record.expires_at_ms,
        lease_expires_at_ms=record.lease_expires_at_ms,
        in_restart_grace=record.in_restart_grace,
        is_old_failure=record.is_old_failure,
        former_custom_id=record.former_custom_id,
        worker_id=unscoped(record.worker_id),
        finish_reason=proto_enum(record.finish_reason),
        finish_message=record.finish_message,
        idempotency_key=record.key,
        deduplication_id=record.deduplication_id,
        idempotency_mode=idempotency_mode_of(record.singleton) if record.key else None,
        cancel_requested=record.cancel_requested,
        revision=record.revision,
        scheduler=record.scheduler,
        tick_at_ms=record.tick_at_ms,
        caused_by_job_id=format_job_id(record.caused_by),
        last_error=record.last_error,
        data_preview=record.data_preview,
        custom_id=record.custom_id,
        blocked=blocked_message(record.blocked),
    )
    if record.node is not None:
        _set_flow_fields(message, record.node)
        message.pending_children = record.pending_children
        message.jobless = record.is_control_node
        message.waiting_approvals = record.waiting_approvals
    if full:
        _set_full_view_fields(message, record)
    if record.wait is not None:
        message.wait.CopyFrom(wait_message(record.wait))
    return message


def _set_flow_fields(message: types_pb2.Job, node: Node) -> None:
    message.flow_id = format_job_id(node.flow)
    message.node_key = node.key
    message.parent_ids.extend(format_job_id(parent) for parent in node.parents)
    message.child_count = node.child_count
    message.on_failure = proto_enum(node.on_failure)


def child_error_message(child: Child) -> types_pb2.JobError:
    """Return the error of a child's last attempt, or its finish message if it has no error."""
    return _error_message(child.error or ErrorInfo(message=child.finish_message))


def _error_message(error: ErrorInfo) -> types_pb2.JobError:
    return types_pb2.JobError(
        type=error.type, message=error.message, stack=error.stack, details_json=error.details_json
    )


def _set_full_view_fields(message: types_pb2.Job, record: JobRecord) -> None:
    message.data = record.data
    message.content_type = record.content_type or JSON
    message.headers.update(record.headers or {})
    message.result = record.result
    message.progress_json = record.progress_json
    if record.state == State.COMPLETED:
        message.result_content_type = result_type(record.result_content_type)
    if record.policy is not None:
        message.policy.CopyFrom(policy_message(record.policy))
    append_checkpoints(message.checkpoints, record.checkpoints or ())
    message.attempts.extend(_attempt_message(attempt) for attempt in record.attempts)


def _attempt_message(record: AttemptRecord) -> types_pb2.Attempt:
    message = types_pb2.Attempt(
        number=record.number,
        worker_id=unscoped(record.worker_id),
        started_at_ms=record.started_at_ms,
        ended_at_ms=record.ended_at_ms,
        outcome=proto_enum(record.outcome),
        handler_returned=record.handler_returned,
    )
    if (error := record.error) is not None:
        message.error.CopyFrom(_error_message(error))
    return message


def wait_message(record: Wait) -> types_pb2.WaitInfo:
    message = types_pb2.WaitInfo(
        reason=proto_enum(record.reason),
        holder_job_id=format_job_id(record.holder),
        holder_worker_id=unscoped(record.holder_worker_id),
        since_at_ms=record.since_at_ms,
        until_at_ms=visible_time(record.until_at_ms),
        jobs_ahead=record.jobs_ahead,
        pending_children=record.pending_children,
        by_group=record.by_group,
        holder_state=proto_enum(record.holder_state),
        steps=record.steps,
        unread=record.unread,
        share_holder_job_ids=[format_job_id(holder) for holder in record.share_holders],
    )
    append_checkpoints(message.checkpoints, record.checkpoints)
    return message
