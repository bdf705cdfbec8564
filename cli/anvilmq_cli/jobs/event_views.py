"""Prints a stream of events, as one line or document per event."""

from anvilmq.rpc import proto_values
from anvilmq_cli.output.job_views import payload_text
from anvilmq_cli.output.printer import Format, Printer
from anvilmq_cli.output.terminal import Terminal, escape_controls
from anvilmq_common import time_text
from anvilmq_proto.v1 import types_pb2
from anvilmq_proto.v1.event_service_pb2 import Event, EventKind, WatchEventsResponse


def print_event(terminal: Terminal, printer: Printer, event: Event) -> None:
    if printer.format.is_table:
        terminal.out(_line(event, wide=printer.format is Format.WIDE))
    elif printer.format is not Format.NAME:
        _print_document(terminal, printer, event)
    elif event.job_id:
        terminal.out(event.job_id)


def print_gap(terminal: Terminal, printer: Printer, response: WatchEventsResponse) -> None:
    """Warn about missed events. JSON and YAML output also gets a marker, so that scripts can detect
    the gap.
    """
    terminal.error("warning: some events were missed because the broker no longer stores them")
    if not printer.format.is_table and printer.format is not Format.NAME:
        _print_document(terminal, printer, response)


def _print_document(
    terminal: Terminal, printer: Printer, message: Event | WatchEventsResponse
) -> None:
    if printer.format is Format.YAML:
        terminal.out("---")
    printer.message(message)


def _line(event: Event, *, wide: bool) -> str:
    kind = proto_values.enum_label(EventKind, event.kind)
    reason = proto_values.enum_label(types_pb2.FinishReason, event.finish_reason)
    details = {
        "attempt": event.attempt,
        "group": event.group_id,
        "schedule": event.scheduler,
        "due": time_text.iso(event.due_at_ms),
        "matched-by": proto_values.enum_label(types_pb2.MatchedBy, event.matched_by),
        "reason": reason if reason != kind else "",
        **(
            {"worker": event.worker_id, "flow": event.flow_id, "cursor": event.cursor}
            if wide
            else {}
        ),
        "error": proto_values.error_text(event.error),
        "progress": event.progress_json,
        "result": payload_text(event.result, event.result_content_type),
    }
    subject = "/".join(filter(None, (event.queue, event.name)))
    parts = [time_text.iso(event.at_ms), kind.ljust(9), subject, event.job_id]
    parts += [f"{label}={value}" for label, value in details.items() if value]
    # A line break in an error or result must not look like the start of another event.
    return escape_controls("  ".join(filter(None, parts))).replace("\n", "\\n")
