"""Idempotency receipts, which record the job that was created for each key (rules 2.1 and 2.2).

A singleton key is released as soon as its job finishes. Other keys are kept for a time after that.
"""

from typing import Final

import msgspec

from anvilmq_broker.domain import ids, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.messages.common import JobRef

DIGEST_BYTES: Final = 32
"""The length of each of the one or two digests in a receipt."""
_CALL_PAYLOAD: Final = slice(DIGEST_BYTES, DIGEST_BYTES + 16)


class Receipt(msgspec.Struct, frozen=True):
    """The record of a job that was added with an idempotency key.

    Attributes:
        expires_at_ms: When the key is released. This is 0 until the job finishes.
        content_hash: Hash of the template, if the job is the root of a template run.
    """

    queue: str
    name: str
    key: str
    singleton: bool
    number: int
    job_created_ms: int
    digest: bytes
    created_ms: int
    expires_at_ms: int = 0
    content_hash: str = ""

    def live(self, now_ms: int) -> bool:
        """Return whether the key is still held."""
        return self.expires_at_ms == 0 or self.expires_at_ms > now_ms


def digests_match(stored: bytes, requested: bytes) -> bool:
    """Return whether two requests have the same first digest, or the same second one."""
    parts = (slice(DIGEST_BYTES), slice(DIGEST_BYTES, None))
    return any(requested[part] and requested[part] == stored[part] for part in parts)


def deduplicate(receipt: Receipt, new: NewJob) -> JobRef | Rejection:
    """Return the job that holds the key, or a rejection if the new request differs from the
    original.

    A singleton receipt matches any request (rule 2.1).
    """
    if (
        receipt.singleton
        or new.key_only
        or receipt.digest == new.digest
        or digests_match(receipt.digest, new.digest)
    ):
        return JobRef(receipt.number, receipt.job_created_ms)
    return reused(receipt, new)


def reused(receipt: Receipt, new: NewJob, flow: JobRef | None = None) -> Rejection:
    """Return the rejection for a job whose idempotency key already belongs to another job.

    `flow` is the flow that contains the other job, if any. A repeated request for a flow is
    rejected too, instead of returning the existing flow (rule 5.5). The rejection therefore says
    whether the two requests were identical, so that a retrying client can recognize its own flow.
    """
    job_id = ids.encode(receipt.job_created_ms, receipt.number)
    is_root = flow is None or flow.number == receipt.number
    same = (new.key_only and is_root) or digests_match(receipt.digest, new.digest)
    message = (
        f"the idempotency key {new.key!r} was already used by an identical request (job {job_id})"
        if same
        else f"the idempotency key {new.key!r} was already used by a different request (job {job_id})"
        f"{_difference(receipt, new)}; use another key, repeat the original request unchanged, or set match_key_only"
    )
    flow_id = ids.encode(flow.created_ms, flow.number) if flow else ""
    return rejections.key_reused(
        message, (new.queue, new.name, new.key), job_id, flow_id, same=same
    )


def _difference(receipt: Receipt, new: NewJob) -> str:
    """Say which part of two requests differs, if both have a call digest."""
    stored, requested = receipt.digest[_CALL_PAYLOAD], new.digest[_CALL_PAYLOAD]
    if not (stored and requested):
        return ""
    return ", which had other options" if stored == requested else ", which had another payload"
