"""Keeps an older broker from silently ignoring the newer fields of a request."""

from __future__ import annotations

from typing import Final

from google.protobuf.message import Message

from anvilmq import errors
from anvilmq._transport import Transport, method_returning
from anvilmq_proto.v1.job_service_pb2 import JobFilter, RetryJobRequest
from anvilmq_proto.v1.queue_service_pb2 import QueueConfig
from anvilmq_proto.v1.scheduler_service_pb2 import TriggerSchedulerRequest
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoRequest, GetServerInfoResponse

_FILTER_FIELDS: Final = (
    "search_contents", "error", "error_group", "retrying", "finished_after_at_ms", "worker_id", "by_finish_time",
    "group_errors",
)  # fmt: skip
_FEATURES: Final[dict[str, dict[str, str]]] = {
    "filter": dict.fromkeys(_FILTER_FIELDS, "failure_filters"),
    "config": dict.fromkeys(("dead_letter_queue", "dead_letter_job"), "dead_letters"),
}
"""For requests that contain a job filter or queue settings, the feature that each newer field needs."""


async def check(transport: Transport, request: Message, timeout_s: float) -> None:
    """Raise Unimplemented if the broker would apply the request only in part."""
    needed = {
        field.name: features[field.name]
        for name, features in _FEATURES.items()
        if isinstance(part := getattr(request, name, None), JobFilter | QueueConfig)
        for field, value in (*request.ListFields(), *part.ListFields())
        if value and field.name in features
    }
    if isinstance(request, TriggerSchedulerRequest) and request.tick_at_ms:
        needed["backfill"] = "backfill"
    if isinstance(request, RetryJobRequest) and request.restart:
        needed["restart"] = "durable_handlers"
    if needed:
        method = method_returning(GetServerInfoResponse)
        info = await transport.unary(method, GetServerInfoRequest(), timeout_s=timeout_s)
        if missing := [field for field, feature in needed.items() if feature not in info.features]:
            raise errors.Unimplemented(f"{min(missing)} needs a newer broker than {info.version}. Upgrade the broker.")
