"""Conversion of groups."""

from anvilmq_broker.domain.messages.groups import GroupRecord
from anvilmq_broker.gateway.convert.common import format_job_id
from anvilmq_broker.gateway.convert.jobs import wait_message
from anvilmq_broker.gateway.convert.rate_limits import rate_limit_message
from anvilmq_proto.v1 import queue_service_pb2 as pb


def group_message(record: GroupRecord) -> pb.Group:
    return pb.Group(
        group_id=record.group_id,
        head_job_id=format_job_id(record.head),
        head_wait=wait_message(record.head_wait) if record.head_wait else None,
        pending=record.pending,
        active=record.active,
        oldest_waiting_age_ms=record.head_age_ms,
        paused=record.paused,
        halted_by_job_id=format_job_id(record.halted_by),
        concurrency=record.concurrency,
        rate_limit=rate_limit_message(record.rate_limit),
    )
