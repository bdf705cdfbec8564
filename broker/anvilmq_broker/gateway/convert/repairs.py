"""Converts the state of a repair to its protobuf message."""

from anvilmq_broker.domain.messages.repairs import Repair
from anvilmq_broker.gateway.convert.common import format_job_id, proto_enum
from anvilmq_proto.v1 import types_pb2
from anvilmq_proto.v1.scheduler_service_pb2 import RepairSchedulerRequest


def repair_message(repair: Repair | None) -> types_pb2.Repair | None:
    """Convert a scheduler's repair, if it has had one."""
    if repair is None:
        return None
    return types_pb2.Repair(
        state=proto_enum(repair.state),
        tick_count=repair.total,
        completed_count=repair.completed,
        failed_count=repair.failed,
        passed_count=repair.passed,
        skipped_count=repair.skipped,
        tick_at_ms=repair.tick_ms,
        run_id=format_job_id(repair.run) if repair.run else "",
        waits_for=repair.message,
        failure=repair.failure,
        failed_tick_at_ms=repair.failed_tick_ms,
        started_at_ms=repair.started_ms,
        finished_at_ms=repair.finished_ms,
    )


def repair_request_message(name: str, repair: Repair | None) -> RepairSchedulerRequest | None:
    """Return the request that would repeat a scheduler's repair, if it has had one."""
    if repair is None:
        return None
    return RepairSchedulerRequest(
        name=name,
        from_at_ms=repair.options.from_ms,
        to_at_ms=repair.options.to_ms,
        include=[proto_enum(inclusion) for inclusion in repair.options.include],
        from_start=repair.options.from_start,
        keep_going=repair.options.keep_going,
    )
