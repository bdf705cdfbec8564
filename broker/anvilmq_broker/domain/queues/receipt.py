"""Idempotency receipts: what an add with a key meets, and how long the key lives (semantics 2.1, 2.2)."""

from __future__ import annotations

import msgspec

from anvilmq_broker.domain import commands, ids, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs import job


class Receipt(msgspec.Struct, frozen=True):
    """The remembered answer to an add. expires_at_ms: 0 while its job is not terminal.

    content_hash: of the template, for the run of one.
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
        """Whether the key is still held."""
        return self.expires_at_ms == 0 or self.expires_at_ms > now_ms


def deduplicate(receipt: Receipt, new: commands.NewJob) -> commands.JobRef | Rejection:
    """What an add with a live key gets: the first job, or a refusal when it asks for something else.

    The stored mode decides: a singleton matches whatever the request [2.1, 9.6].
    """
    if receipt.singleton or receipt.digest == new.digest:
        return commands.JobRef(receipt.number, receipt.job_created_ms)
    return reused(receipt, new)


def reused(receipt: Receipt, new: commands.NewJob, flow: commands.JobRef | None = None) -> Rejection:
    """The key is another's. flow: the one that its job is part of. A tree is never answered with an earlier one [5.5]:
    whether it is the same request is told for those who repeat it."""
    job_id = ids.encode(receipt.job_created_ms, receipt.number)
    same = bool(new.digest) and receipt.digest == new.digest
    message = (
        f"the idempotency key {new.key!r} was used by this same request, job {job_id}"
        if same
        else f"the idempotency key {new.key!r} was used for another request, job {job_id}; use another key, or repeat "
        "the request unchanged"
    )
    flow_id = ids.encode(flow.created_ms, flow.number) if flow else ""
    return rejections.key_reused(message, (new.queue, new.name, new.key), job_id, flow_id, same=same)


def reacquire(retried: job.Job, now_ms: int) -> Receipt:
    """The singleton key of a job that has ended, taken again for its retry [1.5]."""
    it = retried
    return Receipt(it.queue, it.name, it.key, True, it.number, it.created_ms, b"", now_ms)


def expires_at_ms(ended: job.Job, now_ms: int) -> int | None:
    """When the RETAIN receipt of a job that has just ended or been removed expires; None: a singleton's, free at once."""
    return None if ended.singleton else now_ms + ended.policy.receipt_ttl_ms
