"""Handlers of SystemService's RPCs for the records of FlowRuns."""

from collections.abc import Sequence
from typing import Final

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.messages.common import Done, JobRef
from anvilmq_broker.domain.messages.run_records import (
    ListRunRecords,
    RunRecord,
    RunRecordPage,
    UpdateRunRecords,
)
from anvilmq_broker.domain.state import TERMINAL
from anvilmq_broker.gateway import limits, validate
from anvilmq_broker.gateway.context import Call, Context
from anvilmq_broker.gateway.convert.common import format_job_id, proto_enum
from anvilmq_broker.gateway.convert.owners import parse_owner_filter, parse_resource_name
from anvilmq_broker.gateway.errors import invalid, required
from anvilmq_proto.v1 import system_service_pb2 as pb

_MAX_RECORDS: Final = 500
_MAX_MESSAGE_BYTES: Final = 4_096


async def list_run_records(
    context: Context, _call: Call, request: pb.ListRunRecordsRequest
) -> pb.ListRunRecordsResponse:
    """Return a page of a namespace's records."""
    query = ListRunRecords(
        parse_resource_name(request.namespace, "namespace"),
        _parse_names(request),
        validate.page_size(request.page_size),
        context.pages.position(request, str) or "",
        request.exclude_kept,
    )
    page = await context.query(query, RunRecordPage)
    return pb.ListRunRecordsResponse(
        records=[_record_message(record) for record in page.records],
        next_page_token=context.pages.token(request, page.next or None),
    )


async def update_run_records(
    context: Context, _call: Call, request: pb.UpdateRunRecordsRequest
) -> pb.UpdateRunRecordsResponse:
    """Store and remove records."""
    command = UpdateRunRecords(
        _parse_records(request.store, "store"),
        _parse_records(request.remove, "remove"),
        request.replace_kept,
    )
    await context.submit(command, Done)
    return pb.UpdateRunRecordsResponse()


def _parse_names(request: pb.ListRunRecordsRequest) -> list[str]:
    count = len(request.names)
    if count > _MAX_RECORDS:
        raise invalid("names", f"must have at most {_MAX_RECORDS} names, got {count}")
    names = {
        parse_resource_name(name, f"names[{index}]") for index, name in enumerate(request.names)
    }
    if request.name:
        names.add(parse_owner_filter(request.name, "name"))
    return sorted(names)


def _parse_records(messages: Sequence[pb.RunRecord], field: str) -> list[RunRecord]:
    if len(messages) > _MAX_RECORDS:
        raise invalid(field, f"must have at most {_MAX_RECORDS} records, got {len(messages)}")
    return [_parse_record(message, f"{field}[{index}]") for index, message in enumerate(messages)]


def _parse_record(message: pb.RunRecord, field: str) -> RunRecord:
    if not message.uid:
        raise required(f"{field}.uid")
    if message.state and int(message.state) not in TERMINAL:
        raise invalid(f"{field}.state", "must be a terminal state, or unset")
    return RunRecord(
        parse_resource_name(message.namespace, f"{field}.namespace"),
        parse_resource_name(message.name, f"{field}.name"),
        validate.plain_text(message.uid, f"{field}.uid", limits.MAX_NAME_BYTES),
        parse_owner_filter(message.template, f"{field}.template"),
        validate.plain_text(message.spec_hash, f"{field}.spec_hash", limits.MAX_NAME_BYTES),
        _parse_flow(message.flow_id, f"{field}.flow_id"),
        int(message.state),
        validate.text(message.finish_message, f"{field}.finish_message", _MAX_MESSAGE_BYTES),
        validate.instant(message.finished_at_ms, f"{field}.finished_at_ms"),
        is_kept=message.kept,
        failure_reason=validate.plain_text(
            message.failure_reason, f"{field}.failure_reason", limits.MAX_NAME_BYTES
        ),
    )


def _parse_flow(flow_id: str, field: str) -> JobRef | None:
    if not flow_id:
        return None
    if (decoded := ids.decode(flow_id)) is None:
        raise invalid(field, "must be the ID of a flow")
    created_ms, number = decoded
    return JobRef(number, created_ms)


def _record_message(record: RunRecord) -> pb.RunRecord:
    return pb.RunRecord(
        namespace=record.namespace,
        name=record.name,
        uid=record.uid,
        template=record.template,
        spec_hash=record.spec_hash,
        flow_id=format_job_id(record.flow),
        state=proto_enum(record.state),
        finish_message=record.finish_message,
        finished_at_ms=record.finished_at_ms,
        restored=record.is_restored,
        kept=record.is_kept,
        failure_reason=record.failure_reason,
        taken_over_at_ms=record.taken_over_at_ms,
    )
