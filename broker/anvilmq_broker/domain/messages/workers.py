"""Every command, query and notice of the broker, with its answer; the same over a socket, in a test's log, in the model.

Commands are batch-first, atomic, fail alone, and are safe to repeat by what they carry: a receipt, a producer's
seq, a lease token, a claim id. A refusal is the value `errors.Rejection`. Instants are Unix ms, durations ms, both
below 2^53. A job is named by (number, created_ms); text ids exist only at the gateway. The file is long because
the whole vocabulary of the broker stands in this one place.

Structs are arrays on the wire: fields are only added at the end, and the link refuses a peer of another build.
"""

from __future__ import annotations

import msgspec

from anvilmq_broker.domain.messages.attempts import (
    Delivery,
    Interrupt,
    WorkerIdentity,
)
from anvilmq_broker.domain.messages.common import LeaseRef, Value


class ListWorkers(msgspec.Struct, frozen=True, array_like=True, tag=56):
    """Sessions and recent callers of Claim, by worker_id after `after`. Answer: WorkerPage."""

    queue: str = ""
    limit: int = 100
    after: str = ""
    allowed: list[str] | None = None


class Pool(Value, frozen=True):
    """Slots that serve queues; id from 1."""

    id: int
    queues: list[str]
    concurrency: int = 0


class WorkerRecord(Value, frozen=True):
    """One worker as the engine sees it. session: False for callers of Claim."""

    identity: WorkerIdentity
    pools: list[Pool]
    running: int
    open_credit: int
    connected_at_ms: int
    last_seen_at_ms: int
    draining: bool
    session: bool


class WorkerPage(msgspec.Struct, frozen=True, array_like=True, tag=156):
    """next: `after` of the next page, "" at the end."""

    workers: list[WorkerRecord]
    next: str = ""


class OpenSession(msgspec.Struct, frozen=True, array_like=True, tag=70):
    """First word of a worker's stream. session: number unique in the gateway's connection. Answered by Opened.

    resume: every lease the worker still holds; its other session leases go back as undelivered. A second session of
    one worker_id replaces the first, which gets SessionEnded SESSION_REPLACED.
    """

    session: int
    worker: WorkerIdentity
    pools: list[Pool]
    resume: list[LeaseRef] = []


class AddCredit(msgspec.Struct, frozen=True, array_like=True, tag=71):
    """Credit as (pool, jobs) pairs, added to what is left, at most 1000 open a pool. No answer."""

    session: int
    credits: list[tuple[int, int]]


class DrainSession(msgspec.Struct, frozen=True, array_like=True, tag=72):
    """Take the credit of these pools back (empty: all, and list the worker as draining). Answered by Drained."""

    session: int
    pools: list[int] = []


class CloseSession(msgspec.Struct, frozen=True, array_like=True, tag=73):
    """The stream is gone: its credit goes, its leases stay for resumption. No answer."""

    session: int


class Undeliver(msgspec.Struct, frozen=True, array_like=True, tag=74):
    """These deliveries could not be written to the stream; the engine puts them back uncounted. No answer."""

    session: int
    leases: list[LeaseRef]


class SessionSeen(msgspec.Struct, frozen=True, array_like=True, tag=75):
    """The gateway heard from this session (at most once a ping interval); feeds last_seen. No answer."""

    session: int


class DrainWorker(msgspec.Struct, frozen=True, array_like=True, tag=76):
    """Ask the worker, wherever it is connected, to finish and leave. Answer: Done or Rejection WORKER_NOT_FOUND."""

    worker_id: str
    reason: str = ""


class Opened(msgspec.Struct, frozen=True, array_like=True, tag=170):
    """The session stands. interrupts: those of `resume` that are lost or cancelled."""

    session: int
    interrupts: list[Interrupt]


class Deliveries(msgspec.Struct, frozen=True, array_like=True, tag=171):
    """Started attempts for a session; their leases run from the handing over of this frame."""

    session: int
    deliveries: list[Delivery]


class Interrupts(msgspec.Struct, frozen=True, array_like=True, tag=172):
    """Attempts of a session that must stop."""

    session: int
    interrupts: list[Interrupt]


class Drained(msgspec.Struct, frozen=True, array_like=True, tag=173):
    """No delivery against the credit of these pools follows."""

    session: int
    pools: list[int]


class GoAway(msgspec.Struct, frozen=True, array_like=True, tag=174):
    """Ask the worker to leave this stream; drain: to finish and exit."""

    session: int
    reason: str
    drain: bool = False


class SessionEnded(msgspec.Struct, frozen=True, array_like=True, tag=175):
    """The engine ended the session. reason: SESSION_REPLACED."""

    session: int
    reason: str
