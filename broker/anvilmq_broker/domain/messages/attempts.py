"""Every command, query and notice of the broker, with its answer; the same over a socket, in a test's log, in the model.

Commands are batch-first, atomic, fail alone, and are safe to repeat by what they carry: a receipt, a producer's
seq, a lease token, a claim id. A refusal is the value `errors.Rejection`. Instants are Unix ms, durations ms, both
below 2^53. A job is named by (number, created_ms); text ids exist only at the gateway. The file is long because
the whole vocabulary of the broker stands in this one place.

Structs are arrays on the wire: fields are only added at the end, and the link refuses a peer of another build.
"""

from __future__ import annotations

import msgspec

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.common import LeaseRef, Node, Value


class WorkerIdentity(Value, frozen=True):
    """Who works; worker_id is new at each start of a process and kept over its reconnects."""

    worker_id: str
    name: str = ""
    pod: str = ""
    node: str = ""
    sdk: str = ""
    sdk_version: str = ""


class Delivery(Value, frozen=True):
    """One started attempt. pool: set by the engine for sessions. progress_json: of an earlier attempt.

    scheduler, tick_at_ms: of a run: the name of its definition and its tick without jitter, or the time of the call.
    """

    number: int
    created_ms: int
    token: str
    queue: str
    name: str
    data: bytes
    content_type: str
    attempt: int
    max_attempts: int
    lease_ms: int
    attempt_timeout_ms: int
    headers: dict[str, str] | None = None
    labels: dict[str, str] | None = None
    priority: int = 0
    key: str = ""
    starts: int = 1
    stalled: int = 0
    progress_json: str = ""
    group_id: str = ""
    order_key: int = 0
    pool: int = 0
    scheduler: str = ""
    tick_at_ms: int = 0
    node: Node | None = None


class Claim(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Start up to max_jobs (1..256) jobs of the queues for a caller without a session [1.4].

    The engine turns wait_ms into a session of one grant. claim_id ("" = none): the same one from the same worker
    returns the same jobs while one of their leases lives.
    Answer: Claimed, possibly empty.
    """

    worker: WorkerIdentity
    queues: list[str]
    max_jobs: int
    wait_ms: int = 0
    claim_id: str = ""


class Claimed(msgspec.Struct, frozen=True, array_like=True, tag=102):
    """The started attempts."""

    deliveries: list[Delivery]


class ErrorInfo(Value, frozen=True):
    """What a failed attempt reports, already cut to its limits."""

    type: str = ""
    message: str = ""
    stack: str = ""
    details_json: str = ""


class Settlement(Value, frozen=True):
    """The end of one attempt. outcome: state.SettleOutcome. retry_after_ms: None = by policy."""

    number: int
    created_ms: int
    token: str
    outcome: int
    result: bytes = b""
    result_content_type: str = ""
    error: ErrorInfo | None = None
    non_retryable: bool = False
    retry_after_ms: int | None = None
    delay_ms: int = 0
    reason: str = ""


class Settle(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Settle 1..1000 attempts, each for itself. Answer: Settled. Same token, same outcome: the first answer again.

    patient: its caller goes on without the answer, so that it may wait some ms for others to share its commit.
    """

    items: list[Settlement]
    patient: bool = False


class Settled(msgspec.Struct, frozen=True, array_like=True, tag=103):
    """states[i]: job's state after items[i], 0 where refused has i (reason LEASE_LOST, CHILDREN_PENDING)."""

    states: bytes
    refused: list[Rejection] = []


class Renew(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """Extend each lease to its own lease_ms from now; held in the engine's memory, nothing is written. Answer: Renewed."""

    leases: list[LeaseRef]
    worker_id: str = ""


class Interrupt(Value, frozen=True):
    """Tells the holder of a lease to stop. cause: state.InterruptCause."""

    number: int
    created_ms: int
    token: str
    cause: int
    reason: str = ""


class Renewed(msgspec.Struct, frozen=True, array_like=True, tag=104):
    """Only what is lost or cancelled is named; CANCEL_REQUESTED is renewed too."""

    interrupts: list[Interrupt]


class LogLine(Value, frozen=True):
    """One line of a job's log. attempt is set by the store."""

    at_ms: int
    level: str
    line: str
    attempt: int = 0


class Report(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """Progress (None = leave) and log lines (at most 100) of a running attempt. Answer: Done, or Rejection LEASE_LOST."""

    lease: LeaseRef
    progress_json: str | None = None
    lines: list[LogLine] = []
