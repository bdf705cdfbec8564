"""Messages for inspecting and releasing idempotency keys."""

import msgspec

from anvilmq_broker.domain.messages.common import JobRef, Value
from anvilmq_broker.domain.state import StateOrZero


class ReleaseReceipt(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """Release an idempotency key only if the job `expected` holds it. Returns FreedReceipt."""

    queue: str
    name: str
    key: str
    expected: JobRef


class DeleteReceipt(msgspec.Struct, frozen=True, array_like=True, tag=10):
    """Release a key whichever job holds it. A missing key is not an error. Returns FreedReceipt."""

    queue: str
    name: str
    key: str


class FreedReceipt(msgspec.Struct, frozen=True, array_like=True, tag=109):
    """Whether the key was released. `holder` is the job holding it when the command ran, if any."""

    freed: bool
    holder: JobRef | None = None


class ReceiptRecord(Value, frozen=True):
    """The record of an idempotency key.

    `job_state` is unset if the job was removed, and `expires_at_ms` is 0 until the job finishes.
    """

    queue: str
    name: str
    key: str
    singleton: bool
    ref: JobRef
    job_state: StateOrZero
    digest: bytes
    created_at_ms: int
    expires_at_ms: int
    flow: JobRef | None = None


class GetReceipt(msgspec.Struct, frozen=True, array_like=True, tag=54):
    """Get the receipt for a key. Returns ReceiptFound, or rejects with RECEIPT_NOT_FOUND."""

    queue: str
    name: str
    key: str


class ReceiptFound(msgspec.Struct, frozen=True, array_like=True, tag=154):
    """The result of GetReceipt."""

    receipt: ReceiptRecord


class ListReceipts(msgspec.Struct, frozen=True, array_like=True, tag=55):
    """List a queue's receipts, ordered by job name and key. Returns ReceiptPage."""

    queue: str
    name: str = ""
    key_prefix: str = ""
    limit: int = 100
    after: tuple[str, str] | None = None


class ReceiptPage(msgspec.Struct, frozen=True, array_like=True, tag=155):
    """A page of receipts."""

    receipts: list[ReceiptRecord]
    next: tuple[str, str] | None
