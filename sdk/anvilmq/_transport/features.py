"""Keeps an older broker from silently ignoring the newer fields of a request."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from google.protobuf.message import Message

from anvilmq import errors
from anvilmq._transport import Transport, method_returning
from anvilmq_proto.v1.job_service_pb2 import JobFilter, RetryJobRequest, SignalJobRequest
from anvilmq_proto.v1.queue_service_pb2 import QueueConfig
from anvilmq_proto.v1.scheduler_service_pb2 import TriggerSchedulerRequest
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoRequest, GetServerInfoResponse
from anvilmq_proto.v1.types_pb2 import JobPolicy, JobSpec

_FILTER_FIELDS: Final = (
    "search_contents", "error", "error_group", "retrying", "finished_after_at_ms", "worker_id", "by_finish_time",
    "group_errors",
)  # fmt: skip
_FEATURES: Final[dict[str, dict[str, str]]] = {
    "filter": dict.fromkeys(_FILTER_FIELDS, "failure_filters") | {"custom_id": "custom_ids"},
    "config": dict.fromkeys(("dead_letter_queue", "dead_letter_job"), "dead_letters")
    | {"dead_letter_expired": "redrive"},
}
"""For requests that contain a job filter or queue settings, the feature that each newer field needs."""
_JOB_FIELDS: Final = {"custom_id": "custom_ids"} | dict.fromkeys(("keep_completed", "keep_failed"), "retention_counts")
OF_JOBS: Final = frozenset(_JOB_FIELDS.values())
_JOB_TAGS: Final = (
    JobSpec(custom_id="x").SerializeToString()[:-2],
    JobPolicy(keep_completed=0).SerializeToString()[:-1],
    JobPolicy(keep_failed=0).SerializeToString()[:-1],
)
_find_job_tag: Final = re.compile(b"|".join(map(re.escape, _JOB_TAGS))).search
_JOB_HOLDERS: Final = frozenset({"policy", "job", "jobs", "root", "roots", "children", "template", "graph", "steps"})
"""The fields of a request that can lead to a JobSpec."""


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
    if isinstance(request, SignalJobRequest) and request.message_id:
        needed["sending a message"] = "durable_outcomes"
    if isinstance(config := getattr(request, "config", None), QueueConfig):
        needed |= of_jobs(JobSpec(policy=config.defaults))
        if config.rate_limit.strict:
            needed["strict"] = "strict_rate_limits"
    if needed := needed | of_jobs(request):
        method = method_returning(GetServerInfoResponse)
        require(needed, await transport.unary(method, GetServerInfoRequest(), timeout_s=timeout_s))


def require(needed: Mapping[str, str], info: GetServerInfoResponse) -> None:
    """Raise Unimplemented unless the broker has the feature that each field needs."""
    if missing := [field for field, feature in needed.items() if feature not in info.features]:
        raise errors.Unimplemented(f"{min(missing)} needs a newer broker than {info.version}. Upgrade the broker.")


def of_jobs(message: Message) -> dict[str, str]:
    """Return the feature that each newer field needs, for a job or for all the jobs in a request."""
    needed = {}
    for field, value in message.ListFields():
        if field.name == "graph":
            needed["a flow with steps"] = "graphs"
        if field.name in _JOB_FIELDS and isinstance(message, JobSpec | JobPolicy):
            needed[field.name] = _JOB_FIELDS[field.name]
        elif field.name in _JOB_HOLDERS and field.message_type:
            for part in [value] if isinstance(value, Message) else value:
                needed |= of_jobs(part)
    return needed


def of_encoded(encoded: bytes, message_type: type[Message] = JobSpec) -> dict[str, str]:
    """Like `of_jobs`, but much cheaper for the usual message that has none of the fields."""
    return of_jobs(message_type.FromString(encoded)) if _find_job_tag(encoded) else {}
