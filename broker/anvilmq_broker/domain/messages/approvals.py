"""Messages for listing and deciding approvals, which are graph steps that wait for a signal."""

from typing import Final

import msgspec

from anvilmq_broker.domain.messages.common import JobRef, Value
from anvilmq_broker.domain.messages.jobs import JobRecord
from anvilmq_broker.domain.state import State

DEFAULT_REJECT_REASON: Final = "rejected"


class Decision(Value, frozen=True):
    """Which token approved or rejected a step, and when. It is stored, so new fields go last."""

    approved: bool
    token_name: str
    at_ms: int


class DecideApproval(msgspec.Struct, frozen=True, array_like=True, tag=660):
    """Approve or reject a step. Returns Decided, or rejects with JOB_NOT_FOUND, INVALID_FIELD or
    JOB_STATE.

    Attributes:
        ref: The flow or the step.
        step: The step's name or path. It can be empty if `ref` is the step.
        if_started_at_ms: Unless it is 0, the step must have been waiting since this time.
    """

    ref: JobRef
    step: str
    approved: bool
    value: bytes = b"true"
    reason: str = DEFAULT_REJECT_REASON
    token_name: str = ""
    if_started_at_ms: int = 0
    allowed: list[str] | None = None


class Decided(msgspec.Struct, frozen=True, array_like=True, tag=661):
    """The result of DecideApproval. `existing` is true if the same decision was already made."""

    decision: Decision
    existing: bool = False


class ListApprovals(msgspec.Struct, frozen=True, array_like=True, tag=662):
    """List the waiting approvals, newest flow first, scanning at most 10,000 of them. Returns
    ApprovalPage.

    `ref` limits the list to one flow or one step.
    """

    queue: str = ""
    ref: JobRef | None = None
    include_data: bool = False
    limit: int = 100
    after: tuple[int, int] | None = None
    allowed: list[str] | None = None


class StepData(Value, frozen=True):
    """The result or payload of a step. `data` is None if it is too large or its queue is not
    authorized.
    """

    name: str
    ref: JobRef
    state: State
    data: bytes | None
    content_type: str = ""


class Approval(Value, frozen=True):
    """A waiting step and its flow's root, with the results of its dependencies and the payloads of
    its dependents.

    `path` leads from the root to the step, and `item` is the value of the innermost item of a loop
    on that path.
    """

    step: JobRecord
    root: JobRecord
    path: str
    item: str = ""
    inputs: list[StepData] = []
    next_steps: list[StepData] = []
    truncated: bool = False


class ApprovalPage(msgspec.Struct, frozen=True, array_like=True, tag=663):
    """A page of approvals."""

    approvals: list[Approval]
    next: tuple[int, int] | None = None
