"""Conversion of idempotency receipts."""

from anvilmq_broker.domain.flows.template import RUN_KEY_PREFIX
from anvilmq_broker.domain.messages.receipts import ReceiptRecord
from anvilmq_broker.domain.queues.receipt import DIGEST_BYTES
from anvilmq_broker.gateway.convert.common import format_job_id, proto_enum
from anvilmq_broker.gateway.convert.job_specs import idempotency_mode_of
from anvilmq_proto.v1 import receipt_service_pb2


def receipt_message(record: ReceiptRecord) -> receipt_service_pb2.Receipt:
    """Convert a stored receipt."""
    return receipt_service_pb2.Receipt(
        queue=record.queue,
        name=record.name,
        idempotency_key=record.key,
        mode=idempotency_mode_of(record.singleton),
        job_id=format_job_id(record.ref),
        flow_id=format_job_id(record.flow),
        job_state=proto_enum(record.job_state),
        digest="" if record.singleton else _request_digest(record).hex(),
        created_at_ms=record.created_at_ms,
        expires_at_ms=record.expires_at_ms,
    )


def _request_digest(record: ReceiptRecord) -> bytes:
    """Leave out the client's call digest. Both digests of a template's run are the broker's own."""
    return record.digest if record.key.startswith(RUN_KEY_PREFIX) else record.digest[:DIGEST_BYTES]
