"""Every command, query and notice of the broker, with its answer; the same over a socket, in a test's log, in the model.

Commands are batch-first, atomic, fail alone, and are safe to repeat by what they carry: a receipt, a producer's
seq, a lease token, a claim id. A refusal is the value `errors.Rejection`. Instants are Unix ms, durations ms, both
below 2^53. A job is named by (number, created_ms); text ids exist only at the gateway. The file is long because
the whole vocabulary of the broker stands in this one place.

Structs are arrays on the wire: fields are only added at the end, and the link refuses a peer of another build.
"""

from __future__ import annotations

import msgspec

from anvilmq_broker.domain.backoff import Backoff
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.common import JobRef, Value


class PolicyPatch(Value, frozen=True):
    """Options of a job as sent; None takes the queue's value, then the broker's (types.proto JobPolicy)."""

    max_attempts: int | None = None
    backoff: Backoff | None = None
    lease_ms: int | None = None
    attempt_timeout_ms: int | None = None
    max_stalled: int | None = None
    max_starts: int | None = None
    retain_completed_ms: int | None = None
    retain_failed_ms: int | None = None
    receipt_ttl_ms: int | None = None


class NewJob(Value, frozen=True):
    """A job to be added, already validated alone (api sections 6 and 9).

    delay_ms and run_at_ms exclude each other, expires_after_ms and expires_at_ms too; 0 = none.
    key: idempotency key, "" = none. singleton: mode RELEASE_ON_FINISH. digest: SHA-256 of the request, empty without
    a key or in singleton mode. content_type "" = application/json.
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


class Earlier(Value, frozen=True):
    """Item `index` met an earlier job; no job was made. matched_by: 1 receipt, 2 deduplication."""

    index: int
    ref: JobRef
    state: int
    matched_by: int = 1


class AddJobs(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Add 1..1000 jobs in one transaction [1.10].

    atomic: one refused item refuses all, and the Rejection has its index. producer_id and seq ("" and 0 = none): the
    answer to the highest seq of a producer is kept; the same seq again gets it and writes nothing.
    Answer: AddedJobs, or Rejection for the whole (nothing written, no seq used up).
    """

    jobs: list[NewJob]
    atomic: bool = True
    producer_id: str = ""
    seq: int = 0


class AddedJobs(msgspec.Struct, frozen=True, array_like=True, tag=101):
    """New jobs have the numbers first_number, +1, … in item order, leaving out the items in earlier and refused.

    created_ms is common to them. states: the state after the commit of each *new* job, one byte each; empty in a kept
    answer.
    """

    first_number: int
    created_ms: int
    earlier: list[Earlier] = []
    refused: list[Rejection] = []
    states: bytes = b""
