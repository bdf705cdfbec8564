"""Messages for adding jobs."""

from enum import IntEnum

import msgspec

from anvilmq_broker.domain.backoff import Backoff
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.attempts import ErrorInfo
from anvilmq_broker.domain.messages.common import JobRef, Value
from anvilmq_broker.domain.messages.deduplication import Deduplication
from anvilmq_broker.domain.state import StateOrZero


class PolicyPatch(Value, frozen=True):
    """Job options as the producer sent them. None falls back to the queue's value, then to the
    broker's default.
    """

    max_attempts: int | None = None
    backoff: Backoff | None = None
    lease_ms: int | None = None
    attempt_timeout_ms: int | None = None
    max_stalled: int | None = None
    max_starts: int | None = None
    retain_completed_ms: int | None = None
    retain_failed_ms: int | None = None
    receipt_ttl_ms: int | None = None
    keep_completed: int | None = None
    keep_failed: int | None = None


class History(Value, frozen=True):
    """A copied job's attempts in its original system, and its error if it failed there."""

    attempts: int = 0
    failure: ErrorInfo | None = None


class NewJob(Value, frozen=True, gc=False):
    """A job to add, which the gateway has already validated.

    Schedulers, templates and deferred tasks store this struct, so a new field must come last and
    have a default.

    Attributes:
        content_type: An empty string means application/json.
        delay_ms: Mutually exclusive with `run_at_ms`.
        expires_after_ms: Mutually exclusive with `expires_at_ms`.
        key: The idempotency key.
        singleton: Whether the key is released as soon as the job finishes.
        digest: SHA-256 of the request, followed by the client's call digest if it sent one. It is
            empty for a singleton or a job without a key.
        key_only: Whether the job repeats any request with its key, regardless of the digest.
    """

    queue: str
    name: str
    data: bytes = b""
    content_type: str = ""
    priority: int = 0
    delay_ms: int = 0
    run_at_ms: int = 0
    expires_at_ms: int = 0
    expires_after_ms: int = 0
    lifo: bool = False
    key: str = ""
    singleton: bool = False
    digest: bytes = b""
    headers: dict[str, str] | None = None
    labels: dict[str, str] | None = None
    policy: PolicyPatch | None = None
    group_id: str = ""
    order_key: int | None = None
    deduplication: Deduplication | None = None
    custom_id: str = ""
    history: History | None = None
    key_only: bool = False


class MatchedBy(IntEnum):
    """How an add matched an existing job. The values are stored, and equal those of the API."""

    RECEIPT = 1
    DEDUPLICATION = 2
    CUSTOM_ID = 3


class Earlier(Value, frozen=True):
    """Reports that item `index` matched an existing job, so no job was created for it.

    Attributes:
        state: State of the existing job, which is unset if it has been removed.
    """

    index: int
    ref: JobRef
    state: StateOrZero
    matched_by: MatchedBy = MatchedBy.RECEIPT


class AddJobs(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Add 1 to 1,000 jobs in one transaction (rule 1.10). Returns AddedJobs.

    Attributes:
        atomic: Whether one invalid item rejects the whole batch.
        seq: The producer's sequence number. Repeating the latest one returns the stored result and
            writes nothing. A rejected batch does not consume its number.
    """

    jobs: list[NewJob]
    atomic: bool = True
    producer_id: str = ""
    seq: int = 0


class AddedJobs(msgspec.Struct, frozen=True, array_like=True, tag=101):
    """The result of AddJobs.

    Attributes:
        first_number: New jobs are numbered consecutively from here, skipping duplicate and rejected
            items.
        states: The state of each new job, one byte per job. It is empty in a replayed result.
        replaced: The jobs that deduplication deleted, by the index of the job that took their
            place.
    """

    first_number: int
    created_ms: int
    earlier: list[Earlier] = []
    rejected: list[Rejection] = []
    states: bytes = b""
    replaced: dict[int, JobRef] | None = None
