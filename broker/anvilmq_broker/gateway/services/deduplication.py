"""QueueService handlers for deduplication IDs."""

from anvilmq_broker.domain.messages.deduplication import (
    GetDeduplication,
    ReleasedDeduplication,
    ReleaseDeduplication,
    Reservation,
)
from anvilmq_broker.gateway import validate
from anvilmq_broker.gateway.context import Call, Context
from anvilmq_broker.gateway.convert.common import format_job_id, proto_enum
from anvilmq_proto.v1 import queue_service_pb2 as pb


async def get_deduplication(
    context: Context, _call: Call, request: pb.GetDeduplicationRequest
) -> pb.GetDeduplicationResponse:
    """Return the job that holds an ID."""
    reservation = await context.query(GetDeduplication(*_key(request)), Reservation)
    return pb.GetDeduplicationResponse(
        job_id=format_job_id(reservation.holder),
        mode=proto_enum(reservation.mode),
        expires_at_ms=reservation.expires_at_ms,
        pending_job_id=format_job_id(reservation.pending),
    )


async def release_deduplication(
    context: Context, _call: Call, request: pb.ReleaseDeduplicationRequest
) -> pb.ReleaseDeduplicationResponse:
    """Release an ID, so that the next add creates a job."""
    expected = None
    if request.expected_job_id:
        expected = validate.job_id(request.expected_job_id, "expected_job_id")
    result = await context.submit(
        ReleaseDeduplication(*_key(request), expected), ReleasedDeduplication
    )
    return pb.ReleaseDeduplicationResponse(
        released=result.released, job_id=format_job_id(result.holder)
    )


def _key(request: pb.GetDeduplicationRequest | pb.ReleaseDeduplicationRequest) -> tuple[str, str]:
    return validate.queue(request.queue), validate.key(request.deduplication_id, "deduplication_id")
