"""Conversion of job progress and log lines. A `target` replaces the lease in the message."""

from anvilmq_broker.domain.messages.attempts import LogLine, Report
from anvilmq_broker.domain.messages.common import LeaseRef
from anvilmq_broker.domain.queues.retention import LOG_LINES_KEPT
from anvilmq_broker.gateway import limits, validate
from anvilmq_broker.gateway.convert.settlements import parse_lease
from anvilmq_proto.v1 import types_pb2, worker_service_pb2


def parse_progress(
    message: worker_service_pb2.ReportProgressRequest, target: LeaseRef | None = None
) -> Report:
    """Parse a progress update, a reason for being blocked, or both."""
    text = blocked = None
    if message.HasField("blocked"):
        blocked = (
            validate.plain_text(
                message.blocked.reason, "blocked.reason", limits.MAX_BLOCKED_REASON_BYTES
            ),
            validate.truncate(
                validate.without_nul(message.blocked.message, "blocked.message"),
                limits.MAX_BLOCKED_MESSAGE_BYTES,
            ),
        )
    if message.progress_json or blocked is None:
        text = validate.json_text(message.progress_json, "progress_json", limits.MAX_PROGRESS_BYTES)
    return Report(target or parse_lease(message), text, blocked=blocked)


def parse_log_lines(
    message: worker_service_pb2.AppendJobLogsRequest, target: LeaseRef | None = None
) -> Report:
    """Parse log lines. Long lines are truncated."""
    keep = (
        validate.number(message.keep_lines, "keep_lines", 0, LOG_LINES_KEPT)
        if message.HasField("keep_lines")
        else None
    )
    if message.lines or keep is None:
        validate.batch(len(message.lines), "lines", limits.MAX_LOG_LINES)
    return Report(
        target or parse_lease(message),
        None,
        [_parse_log_line(line, i) for i, line in enumerate(message.lines)],
        keep,
    )


def _parse_log_line(message: types_pb2.JobLogLine, index: int) -> LogLine:
    line = validate.without_nul(message.line, f"lines[{index}].line")
    return LogLine(
        validate.instant(message.at_ms, f"lines[{index}].at_ms"),
        validate.plain_text(message.level, f"lines[{index}].level", limits.MAX_LOG_LEVEL_BYTES),
        validate.truncate(line, limits.MAX_LOG_LINE_BYTES),
    )


def log_line_message(line: LogLine) -> types_pb2.JobLogLine:
    """Convert a stored log line."""
    return types_pb2.JobLogLine(
        at_ms=line.at_ms, level=line.level, line=line.line, attempt=line.attempt
    )
