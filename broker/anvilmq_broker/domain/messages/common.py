"""Every command, query and notice of the broker, with its answer; the same over a socket, in a test's log, in the model.

Commands are batch-first, atomic, fail alone, and are safe to repeat by what they carry: a receipt, a producer's
seq, a lease token, a claim id. A refusal is the value `errors.Rejection`. Instants are Unix ms, durations ms, both
below 2^53. A job is named by (number, created_ms); text ids exist only at the gateway. The file is long because
the whole vocabulary of the broker stands in this one place.

Structs are arrays on the wire: fields are only added at the end, and the link refuses a peer of another build.
"""

from __future__ import annotations

import msgspec


class Value(msgspec.Struct, frozen=True, array_like=True):
    """Base of the plain values inside commands."""


class JobRef(Value, frozen=True):
    """A job by arrival number and creation time; both must match."""

    number: int
    created_ms: int


class LeaseRef(Value, frozen=True):
    """One attempt's right to write to its job."""

    number: int
    created_ms: int
    token: str


class Node(Value, frozen=True):
    """A job's place in its flow. flow: the root. on_failure: state.ChildFailure, 0 for a root. failed_children: those that
    have failed or were cancelled."""

    flow: JobRef
    key: str = ""
    parents: list[JobRef] = []
    on_failure: int = 0
    child_count: int = 0
    failed_children: int = 0


class Done(msgspec.Struct, frozen=True, array_like=True, tag=100):
    """Done, with nothing more to say."""
