"""Command builders with defaults for tests."""

import hashlib
from typing import Any, Final

import msgspec

from anvilmq_broker.domain import commands
from anvilmq_broker.domain.backoff import Backoff, Kind
from anvilmq_broker.domain.state import SettleOutcome
from anvilmq_broker.store.protocol import Slot

QUEUE: Final = "mail"
NAME: Final = "send"
WORKER: Final = "worker-1"
NO_BACKOFF: Final = Backoff(Kind.FIXED, 0, 0, 0)
"""A backoff policy that retries a failed job immediately."""


def new_job(queue: str = QUEUE, name: str = NAME, **fields: Any) -> commands.NewJob:
    """Build a job. A non-singleton job with an idempotency key gets a request hash, as it would in the gateway."""
    job = commands.NewJob(queue, name, **fields)
    if job.key and not job.singleton and not job.digest:
        request = msgspec.structs.replace(job, key="")
        return msgspec.structs.replace(job, digest=hashlib.sha256(msgspec.msgpack.encode(request)).digest())
    return job


def policy(**fields: Any) -> commands.PolicyPatch:
    return commands.PolicyPatch(**fields)


def configure(queue: str = QUEUE, **settings: Any) -> commands.UpdateQueue:
    """Build a command that changes the given queue settings."""
    return commands.UpdateQueue(queue, commands.QueueSettings(**settings), list(settings))


def slots(count: int, worker_id: str = WORKER) -> list[Slot]:
    """Return `count` idle slots of one worker."""
    return [Slot(worker_id)] * count


def identity(worker_id: str = WORKER) -> commands.WorkerIdentity:
    return commands.WorkerIdentity(worker_id)


def ref(job: commands.Delivery | commands.JobRecord) -> commands.JobRef:
    return commands.JobRef(job.number, job.created_ms)


def lease(delivery: commands.Delivery) -> commands.LeaseRef:
    return commands.LeaseRef(delivery.number, delivery.created_ms, delivery.token)


def complete(delivery: commands.Delivery, result: bytes = b"", content_type: str = "") -> commands.Settlement:
    return _settlement(delivery, SettleOutcome.COMPLETE, result=result, result_content_type=content_type)


def fail(delivery: commands.Delivery, error: commands.ErrorInfo | None = None, **fields: Any) -> commands.Settlement:
    return _settlement(delivery, SettleOutcome.FAIL, error=error, **fields)


def release(delivery: commands.Delivery, **fields: Any) -> commands.Settlement:
    return _settlement(delivery, SettleOutcome.RELEASE, **fields)


def await_children(delivery: commands.Delivery) -> commands.Settlement:
    return _settlement(delivery, SettleOutcome.AWAIT_CHILDREN)


def _settlement(delivery: commands.Delivery, outcome: SettleOutcome, **fields: Any) -> commands.Settlement:
    return commands.Settlement(delivery.number, delivery.created_ms, delivery.token, outcome, **fields)


def reported_policy(**fields: Any) -> commands.Policy:
    """Return the policy that GetJob reports, which includes the default retention."""
    return commands.Policy(retain_completed_ms=86_400_000, retain_failed_ms=604_800_000, **fields)
