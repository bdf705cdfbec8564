"""Messages for worker sessions, and the notices that the engine sends to them.

A session is a worker's streaming connection, and a notice is a one-way message. Credit is the
number of jobs that a worker has requested and not yet received.
"""

import msgspec

from anvilmq_broker.domain.messages.attempts import (
    Delivery,
    Interrupt,
    LeaseOptions,
    WorkerIdentity,
)
from anvilmq_broker.domain.messages.common import LeaseRef, Value
from anvilmq_broker.domain.messages.jobs import JobRecord
from anvilmq_broker.domain.queues.rate_limit import RateLimit


class ListWorkers(msgspec.Struct, frozen=True, array_like=True, tag=56):
    """List the workers, with or without a session, ordered by worker ID. Returns WorkerPage."""

    queue: str = ""
    limit: int = 100
    after: str = ""
    allowed: list[str] | None = None


class HandlerLimits(Value, frozen=True):
    """The limits that a worker's handler declares for jobs that set none (rule 1.15)."""

    queue: str
    name: str
    max_attempts: int | None = None
    attempt_timeout_ms: int | None = None


class Pool(Value, frozen=True):
    """A group of worker slots that serve the same queues. Pool IDs start at 1."""

    id: int
    queues: list[str]
    concurrency: int = 0
    handlers: list[HandlerLimits] = []
    leases: LeaseOptions | None = None
    rate_limit: RateLimit = RateLimit()
    report_failures: bool = False


class WorkerRecord(Value, frozen=True):
    """The engine's view of a worker. `session` is false for a worker that polls with Claim."""

    identity: WorkerIdentity
    pools: list[Pool]
    running: int
    open_credit: int
    connected_at_ms: int
    last_seen_at_ms: int
    draining: bool
    session: bool


class WorkerPage(msgspec.Struct, frozen=True, array_like=True, tag=156):
    """A page of workers."""

    workers: list[WorkerRecord]
    next: str = ""


class OpenSession(msgspec.Struct, frozen=True, array_like=True, tag=70):
    """Start a worker session. The engine responds with Opened, and ends any older session of the
    same worker.

    Attributes:
        session: A number that is unique within the gateway's connection.
        resume: The leases that the worker still holds. Its other session leases are released.
        supports_restart_grace: Whether the worker can keep its leases during a restart (rule 1.24).
        reports_stopped_handlers: Whether the worker reports the end of a timed-out handler (rule
            1.4).
    """

    session: int
    worker: WorkerIdentity
    pools: list[Pool]
    resume: list[LeaseRef] = []
    supports_restart_grace: bool = False
    reports_stopped_handlers: bool = False


class AddCredit(msgspec.Struct, frozen=True, array_like=True, tag=71):
    """Allow more deliveries, given as (pool, jobs) pairs. A pool can have at most 1,000 unused
    credits.

    Attributes:
        prefetch: By pool, how much of its credit is for jobs beyond its free slots, if any is.
    """

    session: int
    credits: list[tuple[int, int]]
    prefetch: dict[int, int] = {}


class DrainSession(msgspec.Struct, frozen=True, array_like=True, tag=72):
    """Stop deliveries to these worker pools, or drain the whole worker if none are listed. The
    response is Drained.

    Attributes:
        stops_in_ms: The time within which the worker exits, or 0 if that is unknown.
    """

    session: int
    pools: list[int] = []
    stops_in_ms: int = 0


class WaiveRestartGrace(msgspec.Struct, frozen=True, array_like=True, tag=1_212):
    """Report that these leases of the session's worker need no restart grace period (rule 1.24)."""

    session: int
    tokens: list[str]


class CloseSession(msgspec.Struct, frozen=True, array_like=True, tag=73):
    """Report that a worker's stream has closed. Deliveries stop, but the worker keeps its leases
    and can reconnect.
    """

    session: int


class Undeliver(msgspec.Struct, frozen=True, array_like=True, tag=74):
    """Report deliveries that could not be written to the stream. They are requeued without counting
    an attempt.
    """

    session: int
    leases: list[LeaseRef]


class SessionSeen(msgspec.Struct, frozen=True, array_like=True, tag=75):
    """Update a session's last-seen time. The gateway sends this at most once per ping interval."""

    session: int


class DrainWorker(msgspec.Struct, frozen=True, array_like=True, tag=76):
    """Ask a worker to finish its jobs and exit. Returns Done, or rejects with WORKER_NOT_FOUND."""

    worker_id: str
    reason: str = ""


class Opened(msgspec.Struct, frozen=True, array_like=True, tag=170):
    """Confirms a session. `interrupts` lists the resumed leases that were lost or cancelled."""

    session: int
    interrupts: list[Interrupt]


class Deliveries(msgspec.Struct, frozen=True, array_like=True, tag=171):
    """Attempts that were started for a session. Their leases begin when this notice is sent."""

    session: int
    deliveries: list[Delivery]


class Interrupts(msgspec.Struct, frozen=True, array_like=True, tag=172):
    """Attempts that a session must stop."""

    session: int
    interrupts: list[Interrupt]


class Setbacks(msgspec.Struct, frozen=True, array_like=True, tag=1_102):
    """Jobs that the broker failed, or requeued after a stall, without a report from a worker (rule
    1.20).
    """

    session: int
    jobs: list[JobRecord]


class Drained(msgspec.Struct, frozen=True, array_like=True, tag=173):
    """Confirms that deliveries have stopped after a DrainSession request."""

    session: int
    pools: list[int]


class GoAway(msgspec.Struct, frozen=True, array_like=True, tag=174):
    """Asks a worker to close its stream. With `drain`, it should also finish its jobs and exit."""

    session: int
    reason: str
    drain: bool = False


class SessionEnded(msgspec.Struct, frozen=True, array_like=True, tag=175):
    """Reports that the engine ended a session, with a reason such as SESSION_REPLACED."""

    session: int
    reason: str
