"""Every command, query and notice of the broker, with its answer; the same over a socket, in a test's log, in the model.

Commands are batch-first, atomic, fail alone, and are safe to repeat by what they carry: a receipt, a producer's
seq, a lease token, a claim id. A refusal is the value `errors.Rejection`. Instants are Unix ms, durations ms, both
below 2^53. A job is named by (number, created_ms); text ids exist only at the gateway. The file is long because
the whole vocabulary of the broker stands in this one place.

Structs are arrays on the wire: fields are only added at the end, and the link refuses a peer of another build.
"""

from __future__ import annotations

import msgspec

from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.messages.attempts import (
    ErrorInfo,
)
from anvilmq_broker.domain.messages.common import JobRef, LeaseRef, Value
from anvilmq_broker.domain.messages.jobs import (
    JobRecord,
)


class NewNode(Value, frozen=True):
    """A job of a flow to be added. parent: place in the list of nodes, always before its own; -1: none of them.

    key: its name among its siblings, unique there. on_failure: state.ChildFailure. job.digest: of the whole request, also
    in singleton mode.
    """

    job: NewJob
    parent: int = -1
    key: str = ""
    on_failure: int = 1


class AddFlows(msgspec.Struct, frozen=True, array_like=True, tag=18):
    """Add trees, all or none [5.1, 5.5]; nodes of each in the order root, first child, its first child, ….

    Answer: AddedFlows, or Rejection with the tree's index: IDEMPOTENCY_KEY_REUSED, FLOW_TOO_DEEP, FLOW_TOO_LARGE,
    QUEUE_FULL. Fields of refusals begin with "root".
    """

    flows: list[list[NewNode]]


class AddedFlows(msgspec.Struct, frozen=True, array_like=True, tag=115):
    """The nodes of tree i have the numbers first_numbers[i], +1, … in the order of the command."""

    first_numbers: list[int]
    created_ms: int


class FlowKey(Value, frozen=True):
    """A job by its idempotency key."""

    queue: str
    name: str
    key: str


class MergeFlow(msgspec.Struct, frozen=True, array_like=True, tag=19):
    """Attach subtrees (those of parent -1) under a node named by its key, or by the lease that runs it [5.5].

    Answer: MergedFlow, or Rejection: FLOW_TARGET_NOT_FOUND, _TERMINAL, _ACTIVE, LEASE_LOST, FLOW_CHILD_EXISTS, and those of
    AddFlows. Fields of refusals begin with "children[…]".
    """

    nodes: list[NewNode]
    key: FlowKey | None = None
    lease: LeaseRef | None = None


class MergedFlow(msgspec.Struct, frozen=True, array_like=True, tag=116):
    """nodes: one for each of the command, in its order; None where a replay finds none. existing: a replay."""

    flow: JobRef
    target: JobRef
    target_state: int
    nodes: list[JobRef | None]
    existing: bool = False


class CancelFlow(msgspec.Struct, frozen=True, array_like=True, tag=20):
    """Cancel every node that has not ended; what their failure means for parents does not count [9.18].

    allowed: queue patterns of the token (reach.allowed), None = all; a node outside them refuses the command.
    Answer: CancelledFlow, or Rejection FLOW_NOT_FOUND, SCOPE_MISSING with the queue.
    """

    flow: JobRef
    reason: str = ""
    allowed: list[str] | None = None


class CancelledFlow(msgspec.Struct, frozen=True, array_like=True, tag=117):
    """signalled: active nodes, whose workers are told."""

    cancelled: int
    signalled: int


class RetryFlow(msgspec.Struct, frozen=True, array_like=True, tag=22):
    """Retry every failed or cancelled node, children first, all or none. allowed: as in CancelFlow.

    Answer: RetriedFlow, or Rejection FLOW_NOT_FOUND, KEY_HELD, SCOPE_MISSING.
    """

    flow: JobRef
    reset_attempts: bool = False
    allowed: list[str] | None = None


class RetriedFlow(msgspec.Struct, frozen=True, array_like=True, tag=119):
    """Nodes retried."""

    count: int


class GetFlow(msgspec.Struct, frozen=True, array_like=True, tag=61):
    """A node with what is below it, at most `depth` levels, of each node the first max_children children.

    from_root: that of the node's flow. At most 1 000 nodes are shown. allowed: queue patterns of the token; a node
    outside them is left out with what is below it, the top is shown. Answer: FlowFound, or Rejection JOB_NOT_FOUND,
    FLOW_NOT_FOUND (the job is part of none).
    """

    ref: JobRef
    from_root: bool = False
    depth: int = 10
    max_children: int = 100
    allowed: list[str] | None = None


class FlowTree(Value, frozen=True):
    """truncated: children, or levels, were left out."""

    job: JobRecord
    children: list[FlowTree] = []
    truncated: bool = False


class FlowFound(msgspec.Struct, frozen=True, array_like=True, tag=161):
    """counts: nodes of the whole flow by reported state."""

    root: FlowTree
    counts: dict[int, int]


class GetFlows(msgspec.Struct, frozen=True, array_like=True, tag=62):
    """At most 500 flows by their roots. Answer: FlowsFound, without those that are not there."""

    flows: list[JobRef]


class FlowSummary(Value, frozen=True):
    """root: view BASIC. started_at_ms: first start of any node that is still there, 0 = none."""

    root: JobRecord
    started_at_ms: int
    counts: dict[int, int]


class FlowsFound(msgspec.Struct, frozen=True, array_like=True, tag=162):
    """In the order asked for."""

    flows: list[FlowSummary]


class GetChildren(msgspec.Struct, frozen=True, array_like=True, tag=63):
    """Values of a job's direct children by number, after `after`. Answer: ChildPage, or Rejection JOB_NOT_FOUND.

    A page ends after `limit` (1..1000) children, or before the first whose value would take it above 4 MiB.
    """

    ref: JobRef
    limit: int = 100
    after: int = 0


class Child(Value, frozen=True):
    """A direct child. value: of a completed one. error: of the last attempt of one that failed."""

    key: str
    ref: JobRef
    queue: str
    name: str
    state: int
    value: bytes = b""
    value_content_type: str = ""
    finish_reason: int = 0
    finish_message: str = ""
    error: ErrorInfo | None = None


class ChildPage(msgspec.Struct, frozen=True, array_like=True, tag=163):
    """next: `after` of the next page, None at the end."""

    children: list[Child]
    next: int | None = None


class ListFlows(msgspec.Struct, frozen=True, array_like=True, tag=64):
    """One keyset page of roots, newest first, before number `after`; walks at most 10 000. Answer: JobPage without total.

    queue: of the root. template: the one the flow was made from. states: reported ones of the root.
    """

    queue: str = ""
    template: str = ""
    states: list[int] = []
    limit: int = 100
    after: int | None = None
    allowed: list[str] | None = None
