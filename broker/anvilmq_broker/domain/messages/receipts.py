"""Every command, query and notice of the broker, with its answer; the same over a socket, in a test's log, in the model.

Commands are batch-first, atomic, fail alone, and are safe to repeat by what they carry: a receipt, a producer's
seq, a lease token, a claim id. A refusal is the value `errors.Rejection`. Instants are Unix ms, durations ms, both
below 2^53. A job is named by (number, created_ms); text ids exist only at the gateway. The file is long because
the whole vocabulary of the broker stands in this one place.

Structs are arrays on the wire: fields are only added at the end, and the link refuses a peer of another build.
"""

from __future__ import annotations

import msgspec

from anvilmq_broker.domain.messages.common import JobRef, Value


class ReleaseReceipt(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """Free the key if the job `expected` has it; absent or another job's: released=False. Answer: FreedReceipt."""

    queue: str
    name: str
    key: str
    expected: JobRef


class DeleteReceipt(msgspec.Struct, frozen=True, array_like=True, tag=10):
    """Free the key whoever has it; a missing one is no error. Answer: FreedReceipt."""

    queue: str
    name: str
    key: str


class FreedReceipt(msgspec.Struct, frozen=True, array_like=True, tag=109):
    """holder: who had it; for a release that found another holder, that one. None: nobody."""

    freed: bool
    holder: JobRef | None = None


class ReceiptRecord(Value, frozen=True):
    """A receipt. job_state: 0 when the job is removed. expires_at_ms: 0 while the job is not terminal."""

    queue: str
    name: str
    key: str
    singleton: bool
    ref: JobRef
    job_state: int
    digest: bytes
    created_at_ms: int
    expires_at_ms: int
    flow: JobRef | None = None


class GetReceipt(msgspec.Struct, frozen=True, array_like=True, tag=54):
    """Answer: ReceiptFound or Rejection RECEIPT_NOT_FOUND."""

    queue: str
    name: str
    key: str


class ReceiptFound(msgspec.Struct, frozen=True, array_like=True, tag=154):
    """The receipt."""

    receipt: ReceiptRecord


class ListReceipts(msgspec.Struct, frozen=True, array_like=True, tag=55):
    """By (name, key), after that pair (None = from the start). name "" = every name. Answer: ReceiptPage."""

    queue: str
    name: str = ""
    key_prefix: str = ""
    limit: int = 100
    after: tuple[str, str] | None = None


class ReceiptPage(msgspec.Struct, frozen=True, array_like=True, tag=155):
    """next: `after` of the next page, None at the end."""

    receipts: list[ReceiptRecord]
    next: tuple[str, str] | None
