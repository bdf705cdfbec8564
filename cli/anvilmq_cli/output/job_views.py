"""Table columns and detail fields for jobs."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from anvilmq.management import job_reasons
from anvilmq.rpc import proto_values
from anvilmq_cli.output.printer import View
from anvilmq_cli.output.tables import Column
from anvilmq_common import time_text
from anvilmq_operations.descriptions import timeline
from anvilmq_pods.pod_progress import handler_progress, pod_name
from anvilmq_proto.v1 import types_pb2 as types

if TYPE_CHECKING:
    from collections.abc import Mapping

    from anvilmq_proto.v1.flow_service_pb2 import FlowSummary
    from anvilmq_proto.v1.job_service_pb2 import ErrorGroup

_STACK_LINES: Final = 12
_VALUE_CHARS: Final = 100


def state_text(job: types.Job | FlowSummary) -> str:
    """Return the state as a lowercase word."""
    return proto_values.enum_label(types.JobState, job.state)


def reason_text(job: types.Job | FlowSummary) -> str:
    """Return the finish reason and message, or "" if the job has not finished."""
    reason = proto_values.enum_label(types.FinishReason, job.finish_reason)
    return ": ".join(part for part in (reason, job.finish_message) if part)


def view(now_ms: int) -> View[types.Job]:
    """Return the view for jobs, with times relative to `now_ms`."""
    return View(
        columns=(
            Column("ID", lambda job: job.job_id),
            Column("QUEUE", lambda job: job.queue),
            Column("NAME", lambda job: job.name),
            Column("STATE", _state_now),
            Column("ATTEMPT", lambda job: str(job.attempt)),
            Column("AGE", lambda job: time_text.age(job.created_at_ms, now_ms)),
            Column("PRIORITY", lambda job: str(job.priority), wide=True),
            Column("CREATED", lambda job: time_text.iso(job.created_at_ms), wide=True),
            Column("DUE", lambda job: time_text.iso(job.due_at_ms), wide=True),
            Column("STARTED", lambda job: time_text.iso(job.started_at_ms), wide=True),
            Column("FINISHED", lambda job: time_text.iso(job.finished_at_ms), wide=True),
            Column(
                "REASON",
                lambda job: proto_values.enum_label(types.FinishReason, job.finish_reason),
                wide=True,
            ),
            Column("WORKER", lambda job: job.worker_id, wide=True),
            Column("KEY", lambda job: job.idempotency_key, wide=True),
            Column("SCHEDULE", lambda job: job.scheduler, wide=True),
            Column("TICK", lambda job: time_text.iso(job.tick_at_ms), wide=True),
            Column("LABELS", lambda job: pairs_text(job.labels), wide=True),
            Column("ERROR", lambda job: job.last_error.partition("\n")[0], wide=True),
        ),
        details=lambda job: details(job, now_ms),
        name=lambda job: job.job_id,
    )


def error_group_view(now_ms: int) -> View[ErrorGroup]:
    return View(
        columns=(
            Column("FAILED", lambda group: str(group.failed_count)),
            Column("RETRYING", lambda group: str(group.retrying_count)),
            Column("FIRST", lambda group: time_text.age(group.first_at_ms, now_ms)),
            Column("LAST", lambda group: time_text.age(group.last_at_ms, now_ms)),
            Column("QUEUES", lambda group: ",".join(group.queues)),
            Column("NAMES", lambda group: ",".join(group.names)),
            Column("LAST JOB", lambda group: group.last_job_id, wide=True),
            Column("PATTERN", lambda group: group.pattern),
        ),
        name=lambda group: group.pattern,
    )


def details(job: types.Job, now_ms: int) -> list[tuple[str, str]]:
    """Return the labels and values that `job get` prints."""
    return [
        ("Id", job.job_id),
        ("Queue", job.queue),
        ("Name", job.name),
        ("State", _state_now(job)),
        *_why(job, now_ms),
        ("Attempt", f"{job.attempt} of {job.policy.max_attempts}"),
        ("Starts", str(job.starts)),
        ("Stalls", str(job.stalled_count or "")),
        ("Priority", str(job.priority)),
        ("Group", job.group_id),
        ("Order key", str(job.order_key) if job.group_id else ""),
        ("Custom ID", job.custom_id),
        ("Former custom ID", job.former_custom_id),
        ("Retention", "ended; kept as an old failure" if job.is_old_failure else ""),
        ("Idempotency key", job.idempotency_key),
        ("Dedup ID", job.deduplication_id),
        ("Flow", _flow(job)),
        ("Parent", ", ".join(job.parent_ids)),
        ("Children", _children(job)),
        ("Caused by", job.caused_by_job_id),
        ("Schedule", job.scheduler),
        ("Tick", time_text.iso(job.tick_at_ms)),
        ("Labels", pairs_text(job.labels)),
        ("Headers", pairs_text(job.headers)),
        ("Created", time_text.relative(job.created_at_ms, now_ms)),
        ("Due", time_text.relative(job.due_at_ms, now_ms)),
        ("Expires", time_text.relative(job.expires_at_ms, now_ms)),
        ("Started", time_text.relative(job.started_at_ms, now_ms)),
        ("Finished", time_text.relative(job.finished_at_ms, now_ms)),
        ("Worker", job.worker_id),
        ("Lease expires", time_text.relative(job.lease_expires_at_ms, now_ms)),
        ("Policy", policy_text(job.policy)),
        ("Data", payload_text(job.data, job.content_type)),
        ("Pod", pod_name(job.progress_json)),
        ("Progress", handler_progress(job.progress_json)),
        ("Steps", _timeline_text(timeline.of_job(job, now_ms), now_ms)),
        (
            "Result",
            proto_values.unavailable_result(job)
            or payload_text(job.result, job.result_content_type),
        ),
        *(
            (f"Attempt {attempt.number}", attempt_text(attempt, now_ms))
            for attempt in timeline.attempts(job)
        ),
    ]


def last_error(job: types.Job) -> str:
    """Return the error from the last failed attempt, or "" if there is none."""
    failed = [attempt.error for attempt in job.attempts if attempt.HasField("error")]
    return proto_values.error_text(failed[-1]) if failed else ""


def payload_text(data: bytes, content_type: str) -> str:
    """Return a text payload unchanged, or the size and content type of a binary one."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        return f"{len(data)} bytes of {content_type or 'binary data'}"


def policy_text(policy: types.JobPolicy) -> str:
    """Format the policy fields that are set, one per line, using the option names of
    `anvilmq add`.
    """
    lines = [policy_line("backoff", policy.backoff)] if policy.HasField("backoff") else []
    for field, value in policy.ListFields():
        if field.name not in {"backoff", "max_attempts"}:
            lines.append(policy_line(field.name, value))
    return "\n".join(lines)


def policy_line(field: str, value: int | types.Backoff) -> str:
    """Format a policy field with the name and syntax of its command-line option."""
    if isinstance(value, types.Backoff):
        text = _backoff_text(value)
    elif field.endswith("_ms"):
        text = "forever" if value < 0 else time_text.exact(value)
    else:
        text = str(value)
    return f"{field.removesuffix('_ms').replace('_', '-')} {text}"


def _backoff_text(backoff: types.Backoff) -> str:
    kind = proto_values.enum_label(types.BackoffKind, backoff.kind) or "exponential"
    max_delay = f",max={time_text.exact(backoff.max_delay_ms)}" if kind == "exponential" else ""
    return f"{kind}:{time_text.exact(backoff.delay_ms)}{max_delay},jitter={backoff.jitter:g}"


def attempt_text(attempt: types.Attempt, now_ms: int) -> str:
    """Format an attempt's outcome, duration, worker and last stack trace lines."""
    outcome = proto_values.enum_label(types.AttemptOutcome, attempt.outcome) or "running"
    took = time_text.short((attempt.ended_at_ms or now_ms) - attempt.started_at_ms)
    lines = [
        f"{outcome} after {took} on {attempt.worker_id}, started {time_text.iso(attempt.started_at_ms)}"
    ]
    if attempt.handler_returned:
        lines.append("the handler returned anyway, so its work may be done")
    if attempt.HasField("error"):
        lines.append(proto_values.error_text(attempt.error))
        lines.extend(attempt.error.stack.splitlines()[-_STACK_LINES:])
    return "\n".join(lines)


def _timeline_text(entries: list[timeline.TimelineRow], now_ms: int) -> str:
    """Format a timeline as aligned columns: the time since its start, what happened, its status and
    its duration.
    """
    rows = [
        (
            f"+{time_text.short(entry.started_at_ms - entries[0].started_at_ms)}",
            f"{entry.kind} {entry.name}{f' ({entry.note})' if entry.note else ''}",
            entry.status,
            "" if entry.duration_ms is None else time_text.short(entry.duration_ms),
            _timeline_detail(entry, now_ms),
        )
        for entry in entries
    ]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return "\n".join("  ".join(map(str.ljust, row, widths, strict=True)).rstrip() for row in rows)


def _timeline_detail(entry: timeline.TimelineRow, now_ms: int) -> str:
    text = (
        proto_values.error_text(entry.error)
        if entry.error
        else payload_text(entry.value, entry.source.content_type)
    )
    text = " ".join(text[: _VALUE_CHARS + 1].split())
    parts = (
        f"job {entry.source.child_job_id}" if entry.source.child_job_id else "",
        f"until {time_text.relative(entry.due_at_ms, now_ms)}" if entry.due_at_ms else "",
        f"{text[:_VALUE_CHARS]}..." if len(text) > _VALUE_CHARS else text,
    )
    return ", ".join(filter(None, parts))


def _flow(job: types.Job) -> str:
    key = f"as {job.node_key}" if job.node_key else ""
    policy = proto_values.enum_label(types.ChildFailurePolicy, job.on_failure)
    return ", ".join(
        part
        for part in (f"{job.flow_id} {key}".strip(), f"on failure {policy}" if policy else "")
        if part
    )


def _children(job: types.Job) -> str:
    waits = f", {job.pending_children} pending" if job.pending_children else ""
    return f"{job.child_count}{waits}" if job.child_count else ""


def _why(job: types.Job, now_ms: int) -> list[tuple[str, str]]:
    if job.finished_at_ms:
        return [("Reason", reason_text(job))]
    if job.HasField("wait"):
        return [("Why", job_reasons.explain_wait(job, now_ms))]
    return []


def _state_now(job: types.Job) -> str:
    return (
        f"{state_text(job)}, cancelling"
        if job.cancel_requested and not job.finished_at_ms
        else state_text(job)
    )


def pairs_text(mapping: Mapping[str, str]) -> str:
    """Format labels or headers as sorted KEY=VALUE pairs."""
    return ",".join(f"{key}={value}" for key, value in sorted(mapping.items()))
