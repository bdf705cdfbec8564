"""Command builders with defaults for tests."""

import hashlib
from typing import Any, Final

import msgspec

from anvilmq_broker.domain.backoff import Backoff, Kind
from anvilmq_broker.domain.messages.adding import NewJob, PolicyPatch
from anvilmq_broker.domain.messages.attempts import Delivery, ErrorInfo, Settlement, WorkerIdentity
from anvilmq_broker.domain.messages.common import JobRef, LeaseRef
from anvilmq_broker.domain.messages.jobs import JobRecord, Policy
from anvilmq_broker.domain.messages.queues import QueueSettings, UpdateQueue
from anvilmq_broker.domain.state import SettleOutcome
from anvilmq_broker.store.protocol import Slot

QUEUE: Final = "mail"
NAME: Final = "send"
WORKER: Final = "worker-1"
NO_BACKOFF: Final = Backoff(Kind.FIXED, 0, 0, 0)
"""A backoff policy that retries a failed job immediately."""


def new_job(queue: str = QUEUE, name: str = NAME, **fields: Any) -> NewJob:
    """Build a job. A non-singleton job with an idempotency key gets a request hash, as it would in
    the gateway.
    """
    job = NewJob(queue, name, **fields)
    if job.key and not job.singleton and not job.digest:
        request = msgspec.structs.replace(job, key="")
        return msgspec.structs.replace(
            job, digest=hashlib.sha256(msgspec.msgpack.encode(request)).digest()
        )
    return job


def policy(**fields: Any) -> PolicyPatch:
    return PolicyPatch(**fields)


def configure(queue: str = QUEUE, **settings: Any) -> UpdateQueue:
    """Build a command that changes the given queue settings."""
    return UpdateQueue(queue, QueueSettings(**settings), list(settings))


def slots(count: int, worker_id: str = WORKER) -> list[Slot]:
    """Return `count` idle slots of one worker."""
    return [Slot(worker_id)] * count


def identity(worker_id: str = WORKER) -> WorkerIdentity:
    return WorkerIdentity(worker_id)


def ref(job: Delivery | JobRecord) -> JobRef:
    return JobRef(job.number, job.created_ms)


def lease(delivery: Delivery) -> LeaseRef:
    return LeaseRef(delivery.number, delivery.created_ms, delivery.token)


def complete(delivery: Delivery, result: bytes = b"", content_type: str = "") -> Settlement:
    return _settlement(
        delivery, SettleOutcome.COMPLETE, result=result, result_content_type=content_type
    )


def fail(delivery: Delivery, error: ErrorInfo | None = None, **fields: Any) -> Settlement:
    return _settlement(delivery, SettleOutcome.FAIL, error=error, **fields)


def release(delivery: Delivery, **fields: Any) -> Settlement:
    return _settlement(delivery, SettleOutcome.RELEASE, **fields)


def await_children(delivery: Delivery) -> Settlement:
    return _settlement(delivery, SettleOutcome.AWAIT_CHILDREN)


def _settlement(delivery: Delivery, outcome: SettleOutcome, **fields: Any) -> Settlement:
    return Settlement(delivery.number, delivery.created_ms, delivery.token, outcome, **fields)


def reported_policy(**fields: Any) -> Policy:
    """Return the policy that GetJob reports, which includes the default retention."""
    return Policy(retain_completed_ms=86_400_000, retain_failed_ms=604_800_000, **fields)
