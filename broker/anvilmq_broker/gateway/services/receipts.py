"""ReceiptService handlers. A receipt records which job holds an idempotency key."""

from typing import Any

from anvilmq_broker.domain.messages.receipts import (
    DeleteReceipt,
    FreedReceipt,
    GetReceipt,
    ListReceipts,
    ReceiptFound,
    ReceiptPage,
    ReleaseReceipt,
)
from anvilmq_broker.gateway import limits, validate
from anvilmq_broker.gateway.context import Call, Context
from anvilmq_broker.gateway.convert.common import format_job_id
from anvilmq_broker.gateway.convert.receipts import receipt_message
from anvilmq_proto.v1 import receipt_service_pb2 as pb


async def get_receipt(
    context: Context, _call: Call, request: pb.GetReceiptRequest
) -> pb.GetReceiptResponse:
    """Return the receipt for an idempotency key."""
    result = await context.query(GetReceipt(*_key(request)), ReceiptFound)
    return pb.GetReceiptResponse(receipt=receipt_message(result.receipt))


async def list_receipts(
    context: Context, _call: Call, request: pb.ListReceiptsRequest
) -> pb.ListReceiptsResponse:
    """Return a page of receipts, ordered by job name and key."""
    query = ListReceipts(
        validate.queue(request.queue),
        validate.name(request.name) if request.name else "",
        validate.plain_text(request.key_prefix, "key_prefix", limits.MAX_KEY_BYTES),
        validate.page_size(request.page_size),
        context.pages.position(request, tuple[str, str]),
    )
    page = await context.query(query, ReceiptPage)
    return pb.ListReceiptsResponse(
        receipts=[receipt_message(record) for record in page.receipts],
        next_page_token=context.pages.token(request, page.next),
    )


async def release_receipt(
    context: Context, _call: Call, request: pb.ReleaseReceiptRequest
) -> pb.ReleaseReceiptResponse:
    """Release an idempotency key if the expected job holds it."""
    expected = validate.job_id(request.expected_job_id, "expected_job_id")
    command = ReleaseReceipt(*_key(request), expected)
    freed = await context.submit(command, FreedReceipt)
    return pb.ReleaseReceiptResponse(
        released=freed.freed, job_id="" if freed.freed else format_job_id(freed.holder)
    )


async def delete_receipt(
    context: Context, _call: Call, request: pb.DeleteReceiptRequest
) -> pb.DeleteReceiptResponse:
    """Release an idempotency key regardless of which job holds it."""
    freed = await context.submit(DeleteReceipt(*_key(request)), FreedReceipt)
    return pb.DeleteReceiptResponse(deleted=freed.freed, job_id=format_job_id(freed.holder))


def _key(request: Any) -> tuple[str, str, str]:
    return (
        validate.queue(request.queue),
        validate.name(request.name),
        validate.key(request.idempotency_key),
    )
