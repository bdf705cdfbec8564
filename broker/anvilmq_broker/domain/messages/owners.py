"""Every command, query and notice of the broker, with its answer; the same over a socket, in a test's log, in the model.

Commands are batch-first, atomic, fail alone, and are safe to repeat by what they carry: a receipt, a producer's
seq, a lease token, a claim id. A refusal is the value `errors.Rejection`. Instants are Unix ms, durations ms, both
below 2^53. A job is named by (number, created_ms); text ids exist only at the gateway. The file is long because
the whole vocabulary of the broker stands in this one place.

Structs are arrays on the wire: fields are only added at the end, and the link refuses a peer of another build.
"""

from __future__ import annotations

import msgspec

from anvilmq_broker.domain.messages.common import JobRef, Value


class Owner(Value, frozen=True):
    """The custom resource that owns a definition; generation is compared within one uid."""

    kind: str
    namespace: str
    name: str
    uid: str
    generation: int = 0
    spec_hash: str = ""
    manager: str = ""
    retain: bool = False


class ReleaseDefinition(msgspec.Struct, frozen=True, array_like=True, tag=17):
    """Take the owner off; the definition goes on. Another uid changes nothing. Answer: ReleasedDefinition.

    kind: the type of a DefinitionRecord.
    """

    name: str
    owner: Owner
    kind: int = 1


class ReleasedDefinition(msgspec.Struct, frozen=True, array_like=True, tag=114):
    """Whether the owner was taken off."""

    released: bool


class DefinitionRecord(Value, frozen=True):
    """A definition that has an owner, without its content. type: 1 scheduler, 2 flow template.

    Times, last_run, problem_*: as in SchedulerRecord.
    """

    type: int
    name: str
    owner: Owner
    next_tick_at_ms: int = 0
    last_tick_at_ms: int = 0
    last_run: JobRef | None = None
    problem_reason: str = ""
    problem_message: str = ""
    last_is_flow: bool = False


class ListDefinitions(msgspec.Struct, frozen=True, array_like=True, tag=60):
    """One keyset page of at most `limit` (1..1000) definitions that have an owner. Answer: DefinitionPage.

    By (owner's kind, namespace, name, type, definition's name), in order of code points, after that tuple (None = from
    the start); one owner may have several definitions. namespace, kind, manager: exact, "" = every one. Owners are
    answered as stored, with uid, generation, spec_hash, manager, retain: an operator compares them after a restart.
    """

    namespace: str = ""
    kind: str = ""
    manager: str = ""
    limit: int = 100
    after: tuple[str, str, str, int, str] | None = None


class DefinitionPage(msgspec.Struct, frozen=True, array_like=True, tag=160):
    """next: `after` of the next page, None at the end."""

    definitions: list[DefinitionRecord]
    next: tuple[str, str, str, int, str] | None = None
