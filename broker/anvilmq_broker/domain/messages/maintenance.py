"""Every command, query and notice of the broker, with its answer; the same over a socket, in a test's log, in the model.

Commands are batch-first, atomic, fail alone, and are safe to repeat by what they carry: a receipt, a producer's
seq, a lease token, a claim id. A refusal is the value `errors.Rejection`. Instants are Unix ms, durations ms, both
below 2^53. A job is named by (number, created_ms); text ids exist only at the gateway. The file is long because
the whole vocabulary of the broker stands in this one place.

Structs are arrays on the wire: fields are only added at the end, and the link refuses a peer of another build.
"""

from __future__ import annotations

import msgspec

from anvilmq_broker.domain.messages.common import JobRef, LeaseRef


class Reap(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """What the engine's timers found, each entry still checked against its row: a late one changes nothing.

    stalled: leases that ran out [1.5]. timed_out: attempts past attempt_timeout [1.4]. expired: jobs not started by
    expires_at [1.9]. parked: released jobs whose delay is over, now to the front of their class [1.7].
    undelivered: claims whose frame never left, put back uncounted. Answer: Done.
    """

    stalled: list[LeaseRef] = []
    timed_out: list[LeaseRef] = []
    expired: list[JobRef] = []
    parked: list[JobRef] = []
    undelivered: list[LeaseRef] = []


class Prune(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """Remove what retention has passed, at most `limit` rows of each kind [1.12]. Answer: Pruned.

    Kinds: jobs with a retention of their own, other jobs, receipts, producers, events, ticks, triggers. None waits for another.
    """

    limit: int = 500


class Pruned(msgspec.Struct, frozen=True, array_like=True, tag=107):
    """jobs: ended jobs removed; rows: all rows removed; more: another slice would find work."""

    jobs: int
    rows: int
    more: bool


class FollowClock(msgspec.Struct, frozen=True, array_like=True, tag=27):
    """The wall clock was set back by so much: what jobs wait for comes as much earlier, if it was counted from a moment
    that is now to come, and not given as a time of day. Answer: Done."""

    back_ms: int


class GetInfo(msgspec.Struct, frozen=True, array_like=True, tag=57):
    """Answer: Info."""


class Info(msgspec.Struct, frozen=True, array_like=True, tag=157):
    """What GetServerInfo tells beyond the gateway's own knowledge. durability: 1 full, 2 relaxed."""

    now_ms: int
    schema_version: int
    durability: int
