"""Messages for claiming jobs, renewing leases and reporting on attempts."""

import msgspec

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.checkpoints import Checkpoint, NewWait
from anvilmq_broker.domain.messages.common import ErrorInfo as ErrorInfo  # noqa: PLC0414
from anvilmq_broker.domain.messages.common import LeaseRef, Node, Value
from anvilmq_broker.domain.state import InterruptCause, SettleOutcome


class WorkerIdentity(Value, frozen=True):
    """Describes a worker. `worker_id` changes when the process restarts, but not on a reconnect."""

    worker_id: str
    name: str = ""
    pod: str = ""
    node: str = ""
    sdk: str = ""
    sdk_version: str = ""
    supports_patches: bool = False


class Delivery(Value, frozen=True):
    """A started attempt, as it is sent to a worker.

    Attributes:
        progress_json: The last progress that a previous attempt reported.
        checkpoint_bytes: An upper bound on the encoded size of `checkpoints`.
        pool: The session pool that receives the job. The engine sets this.
        scheduler: Name of the scheduler that created the job.
        tick_at_ms: The scheduled time before jitter, or the time of a manual trigger.
        tick_date: The `$(run.date)` of a scheduled job, if it is known.
        previous_tick_ms: The tick before that of a scheduled job, if there is one (rule 6.22).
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
    checkpoints: list[Checkpoint] | None = None
    checkpoint_bytes: int = 0
    custom_id: str = ""
    tick_date: str | None = None
    previous_tick_ms: int | None = None
    previous_tick_date: str | None = None


class LeaseOptions(Value, frozen=True):
    """The lease duration and stall limit that a worker declares for jobs that have the defaults
    (rule 1.19).
    """

    lease_ms: int | None = None
    max_stalled: int | None = None


class Claim(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Start up to `max_jobs` jobs (1 to 256) for a worker that has no session (rule 1.4). Returns
    Claimed.

    Attributes:
        wait_ms: How long the engine waits for a job to become available.
        claim_id: Repeating an ID returns the same jobs to the same worker while any of their leases
            is valid.
    """

    worker: WorkerIdentity
    queues: list[str]
    max_jobs: int
    wait_ms: int = 0
    claim_id: str = ""
    leases: LeaseOptions | None = None


class Claimed(msgspec.Struct, frozen=True, array_like=True, tag=102):
    """The attempts that a claim started. The list can be empty."""

    deliveries: list[Delivery]


class Settlement(Value, frozen=True):
    """A worker's report of how an attempt ended. Without `retry_after_ms`, the backoff applies.

    The broker itself sets `is_excused`, on a release that must not count toward `max_starts`.
    """

    number: int
    created_ms: int
    token: str
    outcome: SettleOutcome
    result: bytes = b""
    result_content_type: str = ""
    error: ErrorInfo | None = None
    non_retryable: bool = False
    retry_after_ms: int | None = None
    delay_ms: int = 0
    reason: str = ""
    waits: tuple[NewWait, ...] = ()
    uncounted: bool = False
    no_handler: bool = False
    discarded_failures: tuple[str, ...] = ()
    tries_exhausted: bool = False
    hold: bool = False
    cancel_calls: bool = False
    discards_path: bool = False
    timed_out: bool = False
    is_excused: bool = False


class Retention(Value, frozen=True):
    """How long to keep a job that has finished, and how many such jobs to keep. None means that
    there is no rule.
    """

    age_ms: int | None = None
    count: int | None = None

    @property
    def prune_after_ms(self) -> int | None:
        """The time from the job's end to its deletion, or None if the queue decides."""
        return 0 if self.count == 0 else self.age_ms


class Settle(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Settle 1 to 1,000 attempts independently. Returns Settled.

    Repeating a token with the same outcome returns the original result.

    Attributes:
        patient: Whether the engine can delay the commit briefly to batch it, because the caller is
            not waiting.
        retention: By terminal state, the retention for jobs that set none.
    """

    items: list[Settlement]
    patient: bool = False
    retention: dict[int, Retention] | None = None


class Settled(msgspec.Struct, frozen=True, array_like=True, tag=103):
    """The state of each job after settlement, one byte per item. Rejected items have state 0."""

    states: bytes
    rejected: list[Rejection] = []


class Renew(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """Extend each lease by its full duration from now. This changes only the engine's memory.
    Returns Renewed.
    """

    leases: list[LeaseRef]
    worker_id: str = ""


class Interrupt(Value, frozen=True):
    """Instructs the holder of a lease to stop its attempt."""

    number: int
    created_ms: int
    token: str
    cause: InterruptCause
    reason: str = ""


class Renewed(msgspec.Struct, frozen=True, array_like=True, tag=104):
    """Lists lost leases, and those whose jobs are being cancelled. The latter are still renewed."""

    interrupts: list[Interrupt]


class LogLine(Value, frozen=True):
    """One line of a job's log. The store sets `attempt`."""

    at_ms: int
    level: str
    line: str
    attempt: int = 0


class Report(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """Save progress and up to 1,000 log lines for a running attempt. Returns Done, or rejects with
    LEASE_LOST.

    If `progress_json` is None, the stored progress is unchanged. If the lease has no token, the job
    can be in any state. `blocked` is a reason and a message. An empty reason clears the earlier
    one.
    """

    lease: LeaseRef
    progress_json: str | None = None
    lines: list[LogLine] = []
    keep_lines: int | None = None
    count_lines: bool = False
    blocked: tuple[str, str] | None = None


class Reported(msgspec.Struct, frozen=True, array_like=True, tag=1_100):
    """The number of a job's stored log lines. It replaces Done if a report about the log sets
    `count_lines`.
    """

    line_count: int = 0
