"""Keeps an older broker from silently ignoring a job filter's newer conditions."""

from __future__ import annotations

from typing import Final

from google.protobuf.message import Message

from anvilmq import errors
from anvilmq._transport import Transport, method_returning
from anvilmq_proto.v1.job_service_pb2 import JobFilter
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoRequest, GetServerInfoResponse

_FAILURE_FIELDS: Final = frozenset(
    {"search_contents", "error", "error_group", "retrying", "finished_after_at_ms", "worker_id", "by_finish_time", "group_errors"}
)


async def check_filter(transport: Transport, request: Message, timeout_s: float) -> None:
    """Raise Unimplemented if the request has a job filter that the broker would apply only in part."""
    job_filter = getattr(request, "filter", None)
    if not isinstance(job_filter, JobFilter):
        return
    if used := {field.name for message in (request, job_filter) for field, _ in message.ListFields()} & _FAILURE_FIELDS:
        info = await transport.unary(method_returning(GetServerInfoResponse), GetServerInfoRequest(), timeout_s=timeout_s)
        if "failure_filters" not in info.features:
            raise errors.Unimplemented(f"{min(used)} needs a newer broker than {info.version}. Upgrade the broker.")
