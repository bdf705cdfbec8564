"""Conversion of events, event filters and cursors."""

import re
import zlib
from typing import Final

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.client_ids import unscoped
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.events import Kind
from anvilmq_broker.domain.jobs.checkpoints import visible_time
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.events import EventFilter, EventPage, Position, SeekEvents
from anvilmq_broker.gateway import validate
from anvilmq_broker.gateway.convert.common import format_job_id, result_type
from anvilmq_broker.gateway.errors import Rejected, invalid, too_many_entries
from anvilmq_common.jobs import UNAVAILABLE
from anvilmq_proto.v1 import event_service_pb2 as pb

OLDEST: Final = "oldest"
MAX_FILTER_ENTRIES: Final = 1_000
_KINDS: Final = frozenset(Kind)
_CURSOR: Final = re.compile(r"e([0-9a-f]{13})([0-9a-f]{12})[0-9a-f]{4}")


def format_cursor(position: Position) -> str:
    """Encode a position with a checksum. Clients store cursors, so every release must be able to
    read this format.
    """
    text = f"e{position.number:013x}{position.at_ms:012x}"
    return f"{text}{zlib.crc32(text.encode()) & 0xFFFF:04x}"


def parse_cursor(cursor: str) -> SeekEvents:
    """Return the query that finds a cursor's position in the log."""
    if cursor in ("", OLDEST):
        return SeekEvents(oldest=cursor == OLDEST)
    if match := _CURSOR.fullmatch(cursor):
        position = Position(int(match[1], 16), int(match[2], 16))
        if format_cursor(position) == cursor:
            return SeekEvents(position)
    message = f"the cursor is not valid; use the cursor of an earlier event, or {OLDEST!r} for all stored events"
    raise Rejected(Rejection("CURSOR_INVALID", message, "cursor"))


def parse_event_filter(request: pb.WatchEventsRequest) -> EventFilter:
    for field in ("queues", "kinds", "job_ids"):
        if (count := len(getattr(request, field))) > MAX_FILTER_ENTRIES:
            raise too_many_entries(field, count, MAX_FILTER_ENTRIES)
    for index, kind in enumerate(request.kinds):
        if int(kind) not in _KINDS:
            raise invalid(f"kinds[{index}]", "must be a valid event kind")
    return EventFilter(
        queues=frozenset(
            validate.queue(queue, f"queues[{index}]") for index, queue in enumerate(request.queues)
        ),
        kinds=frozenset(request.kinds),
        job=_parse_id(request.job_id, "job_id") if request.job_id else None,
        jobs=frozenset(
            _parse_id(text, f"job_ids[{index}]") for index, text in enumerate(request.job_ids)
        ),
        flow=_parse_id(request.flow_id, "flow_id") if request.flow_id else None,
        scheduler=validate.queue(request.scheduler, "scheduler") if request.scheduler else "",
    )


def _parse_id(text: str, field: str) -> JobRef:
    if (decoded := ids.decode(text)) is None:
        raise invalid(field, "is not a valid ID")
    created_ms, number = decoded
    return JobRef(number, created_ms)


def events_message(page: EventPage, *, include_payload: bool) -> pb.WatchEventsResponse:
    response = pb.WatchEventsResponse(cursor=format_cursor(page.position), gap=page.gap)
    for record in page.events:
        details = record.details
        event = response.events.add(
            cursor=format_cursor(record.position),
            kind=details.kind,
            at_ms=record.position.at_ms,
            queue=details.queue,
            job_id=format_job_id(record.job),
            name=details.name,
            state=details.state,
            previous_state=details.previous_state,
            attempt=record.attempt,
            worker_id=unscoped(details.worker_id),
            group_id=details.group_id,
            flow_id=format_job_id(details.flow),
            scheduler=details.scheduler,
            tick_at_ms=details.tick_ms,
            finish_reason=details.finish_reason,
            due_at_ms=visible_time(details.due_at_ms),
            matched_by=details.matched_by,
            custom_id=record.custom_id,
        )
        if details.error is not None:
            event.error.type, event.error.message = details.error
        if include_payload:
            event.progress_json = details.progress_json
            event.result_unavailable = details.kind == Kind.COMPLETED and record.result is None
        if record.result_content_type == UNAVAILABLE:
            event.result_unavailable = True
        elif record.result is not None:
            event.result, event.result_content_type = (
                record.result,
                result_type(record.result_content_type),
            )
    return response
