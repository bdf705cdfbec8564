"""Messages for creating, changing and inspecting flows."""

from __future__ import annotations

import msgspec

from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.messages.approvals import Decision
from anvilmq_broker.domain.messages.attempts import (
    ErrorInfo,
)
from anvilmq_broker.domain.messages.common import Confirmation, JobRef, LeaseRef, Value
from anvilmq_broker.domain.messages.graphs import StepInfo, StepOptions
from anvilmq_broker.domain.messages.jobs import (
    JobRecord,
    RetryJob,
)
from anvilmq_broker.domain.state import ChildFailure, FinishReasonOrZero, State


class NewNode(Value, frozen=True, gc=False):
    """A job to add to a flow.

    Attributes:
        job: The job. Its digest covers the whole request, even for a singleton.
        parent: Index of the parent, which must come earlier in the list, or -1 for a top-level
            node.
        key: A name that is unique among the node's siblings.
        step: Set on every node of a graph.
    """

    job: NewJob
    parent: int = -1
    key: str = ""
    on_failure: ChildFailure = ChildFailure.IGNORE
    step: StepOptions | None = None


class AddFlows(msgspec.Struct, frozen=True, array_like=True, tag=18):
    """Add flows atomically, each given as a list of nodes in depth-first order (rules 5.1 and 5.5).

    Returns AddedFlows, or rejects with IDEMPOTENCY_KEY_REUSED, FLOW_TOO_DEEP, FLOW_TOO_LARGE or
    QUEUE_FULL. A rejection has the flow's index and a field path that starts with "root".
    """

    flows: list[list[NewNode]]
    allowed: list[str] | None = None


class AddedFlows(msgspec.Struct, frozen=True, array_like=True, tag=115):
    """The result of AddFlows. The nodes of each flow are numbered consecutively from its root."""

    roots: list[JobRef]


class FlowKey(Value, frozen=True):
    """Identifies a job by its idempotency key."""

    queue: str
    name: str
    key: str


class MergeFlow(msgspec.Struct, frozen=True, array_like=True, tag=19):
    """Attach subtrees to an existing job, which is identified by its key, its lease or its ID (rule
    5.5).

    Returns MergedFlow. In addition to the errors of AddFlows, it rejects with
    FLOW_TARGET_NOT_FOUND, FLOW_TARGET_TERMINAL, FLOW_TARGET_ACTIVE, LEASE_LOST or
    FLOW_CHILD_EXISTS. Field paths start with "children".
    """

    nodes: list[NewNode]
    key: FlowKey | None = None
    lease: LeaseRef | None = None
    allowed: list[str] | None = None
    call: bool = False
    job: JobRef | None = None
    cancel_with_caller: bool = False


class MergedFlow(msgspec.Struct, frozen=True, array_like=True, tag=116):
    """The result of MergeFlow.

    Attributes:
        nodes: The job for each node in the command, or None if a repeated merge did not find it.
        existing: Whether the command repeated an earlier merge.
    """

    flow: JobRef
    target: JobRef
    target_state: State
    nodes: list[JobRef | None]
    existing: bool = False


class CancelFlow(msgspec.Struct, frozen=True, array_like=True, tag=20):
    """Cancel every unfinished job in a flow, without applying child failure policies.

    Returns CancelledFlow, or rejects with FLOW_NOT_FOUND or SCOPE_MISSING.
    """

    flow: JobRef
    reason: str = ""
    allowed: list[str] | None = None
    force: bool = False


class CancelledFlow(msgspec.Struct, frozen=True, array_like=True, tag=117):
    """The numbers of cancelled jobs, and of jobs that are stopping or waiting for clean-up."""

    cancelled: int
    signalled: int


class DoneSteps(Value, frozen=True):
    """Steps to record as completed, each by its path or job ID, and the results of some by those
    names.
    """

    names: tuple[str, ...]
    results: dict[str, bytes] = {}
    token_name: str = ""


class RetryFlow(msgspec.Struct, frozen=True, array_like=True, tag=22):
    """Atomically retry every failed or cancelled job in a flow, children first.

    Returns RetriedFlow, or rejects with FLOW_NOT_FOUND, KEY_HELD or SCOPE_MISSING.
    """

    flow: JobRef
    reset_attempts: bool = False
    allowed: list[str] | None = None
    done: DoneSteps | None = None
    force: bool = False
    confirmed: Confirmation | None = None


class RetriedFlow(msgspec.Struct, frozen=True, array_like=True, tag=119):
    """The number of jobs that were retried. `later_steps` and `warnings` are as in RetriedJob.

    Attributes:
        already_done: The named steps that were already done.
        other_failed: If steps were marked as done, the paths of the other failed steps, which run
            again.
    """

    count: int
    pinned_templates: tuple[str, ...] = ()
    later_steps: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    already_done: tuple[str, ...] = ()
    other_failed: tuple[str, ...] = ()
    other_failed_count: int = 0


class PlanRetry(msgspec.Struct, frozen=True, array_like=True, tag=670):
    """Describe a retry without applying it. Returns PlannedRetry, or the retry's rejection."""

    retry: RetryFlow | RetryJob


class PlannedStep(Value, frozen=True):
    """A job that a retry resets, marks as done or removes. `state` is from before the retry."""

    ref: JobRef
    path: str
    name: str
    state: State
    is_control_node: bool
    done: bool
    removed: bool
    can_be_done: bool


class PlannedRetry(msgspec.Struct, frozen=True, array_like=True, tag=671):
    """The result of PlanRetry."""

    steps: list[PlannedStep]
    truncated: bool
    summary: RetriedFlow


class GetFlow(msgspec.Struct, frozen=True, array_like=True, tag=61):
    """Get the subtree under a job, or its whole flow if `from_root` is set, up to 1,000 nodes.

    Descendants in unauthorized queues are omitted along with their subtrees. Returns FlowFound, or
    rejects with JOB_NOT_FOUND or FLOW_NOT_FOUND.
    """

    ref: JobRef
    from_root: bool = False
    depth: int = 10
    max_children: int = 100
    allowed: list[str] | None = None
    include_source: bool = False
    node_only: bool = False
    subtree_only: bool = False


class FlowTree(Value, frozen=True):
    """A job and its descendants. `truncated` is true if any of its children were omitted."""

    job: JobRecord
    children: list[FlowTree] = []
    truncated: bool = False
    step: StepInfo | None = None
    decision: Decision | None = None
    item_counts: dict[int, int] = {}
    item: str = ""


class RunSource(Value, frozen=True):
    """A template run's inputs. `time_zone` is empty if an earlier release did not record it."""

    template: str = ""
    parameters_json: str = ""
    defaults_json: str = ""
    template_version: str = ""
    run_time_ms: int = 0
    time_zone: str = ""
    previous_time: str = ""
    previous_date: str = ""


class FlowFound(msgspec.Struct, frozen=True, array_like=True, tag=161):
    """The result of GetFlow. `counts` is the number of jobs in each state across the whole flow."""

    root: FlowTree
    counts: dict[int, int]
    template: str = ""
    parameters_json: str = ""
    defaults_json: str = ""
    template_version: str = ""
    run_time_ms: int = 0
    time_zone: str = ""


class GetFlows(msgspec.Struct, frozen=True, array_like=True, tag=62):
    """Summarize flows, identified by their root jobs. Returns FlowsFound."""

    flows: list[JobRef]
    include_source: bool = False
    allowed: list[str] | None = None


class FlowSummary(Value, frozen=True):
    """A flow's root job and its counts by state. `started_at_ms` is the earliest start among its
    remaining jobs.
    """

    root: JobRecord
    started_at_ms: int
    counts: dict[int, int]
    template: str = ""
    parameters: dict[str, str] = {}
    defaults: dict[str, str] = {}
    template_version: str = ""
    run_time_ms: int = 0
    time_zone: str = ""


class FlowsFound(msgspec.Struct, frozen=True, array_like=True, tag=162):
    """Flow summaries in the requested order. Missing flows are omitted."""

    flows: list[FlowSummary]


class GetChildren(msgspec.Struct, frozen=True, array_like=True, tag=63):
    """List a job's direct children with up to 4 MiB of results. Returns ChildPage, or rejects with
    JOB_NOT_FOUND.
    """

    ref: JobRef
    limit: int = 100
    after: int = 0


class Child(Value, frozen=True):
    """A direct child. `value` is its result if it completed, and `error` is its last error if it
    failed.
    """

    key: str
    ref: JobRef
    queue: str
    name: str
    state: State
    value: bytes = b""
    value_content_type: str = ""
    finish_reason: FinishReasonOrZero = 0
    finish_message: str = ""
    error: ErrorInfo | None = None
    custom_id: str = ""


class ChildPage(msgspec.Struct, frozen=True, array_like=True, tag=163):
    """A page of children."""

    children: list[Child]
    next: int | None = None


class ListFlows(msgspec.Struct, frozen=True, array_like=True, tag=64):
    """List root jobs, newest first, scanning at most 10,000 rows. Returns JobPage without a total.

    The `queue` and `states` filters apply to the root job.
    """

    queue: str = ""
    template: str = ""
    states: list[State] = []
    limit: int = 100
    after: int | None = None
    allowed: list[str] | None = None
    awaiting_approval: bool = False
    created_after_ms: int = 0
    created_before_ms: int = 0
