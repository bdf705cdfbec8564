"""Handles and result types for flows, which are graphs of steps or trees of dependent jobs."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, cast

import msgspec

from anvilmq import _codec, approvals, errors
from anvilmq._jobs import flow_calls
from anvilmq._producer.client import Client
from anvilmq._producer.protocols import JobType
from anvilmq._transport.routines import blocking
from anvilmq.approvals import Decision
from anvilmq.durations import Duration
from anvilmq.handles import Handle, SentSignal, State, Wait, state_of
from anvilmq.management import retry_plans
from anvilmq.options import OnFailure
from anvilmq.rpc import proto_values
from anvilmq_proto.v1 import flow_service_pb2 as pb
from anvilmq_proto.v1 import types_pb2


class Node(msgspec.Struct, frozen=True):
    """A job in a flow tree.

    Attributes:
        key: The job's key among its siblings. It is empty for the root.
        id: The job ID.
        queue: The queue name.
        name: The job name.
        state: The job's state.
        on_failure: How a failure of this job affects its parent.
        attempt: The attempt number.
        finish_reason: Why the job finished, or an empty string if it has not.
        finish_message: A human-readable explanation of `finish_reason`.
        pending_children: The number of children that the job is waiting for.
        child_count: The total number of direct children.
        children: The child nodes. The list is shorter than `child_count` if the tree was truncated.
        decision: For a step that was approved or rejected, who decided and when.
    """

    key: str
    id: str
    queue: str
    name: str
    state: State
    on_failure: OnFailure
    attempt: int
    finish_reason: str
    finish_message: str
    pending_children: int
    child_count: int
    children: list[Node]
    decision: Decision | None = None

    def walk(self) -> Iterator[Node]:
        """Yield this node and its descendants, with each parent before its children."""
        yield self
        for child in self.children:
            yield from child.walk()


class FlowTree(msgspec.Struct, frozen=True):
    """A snapshot of a flow.

    Attributes:
        root: The root job.
        counts: The number of jobs per state in the entire flow, even if the tree was truncated.
            States without jobs are omitted.
    """

    root: Node
    counts: Mapping[str, int]


class PlannedStep(msgspec.Struct, frozen=True):
    """A step that a retry would run, if its dependencies and its condition let it.

    Attributes:
        path: The step's path, such as "load" or "each.2". It is the job's name for the root of a
            tree.
        id: The job ID.
        state: The state before the retry. "completed" means that finished work would be repeated.
    """

    path: str
    id: str
    state: State


class FlowHandle[R]:
    """A reference to a flow. It is safe to use from any thread or event loop.

    Attributes:
        id: The flow ID, which is also the root job's ID.
        root: A handle to the root job.
        existing: Whether the call matched an existing flow instead of adding a new one.
    """

    __slots__ = ("_ref", "existing", "id", "root")

    def __init__(self, ref: JobType[R], flow_id: str, *, existing: bool = False) -> None:
        self._ref = ref
        self.id = flow_id
        self.root = Handle(ref, flow_id, existing=existing)
        self.existing = existing

    def __repr__(self) -> str:
        return f"<flow {self._ref.queue}/{self._ref.name} {self.id}{' existing' if self.existing else ''}>"

    async def result(self, *, timeout: Duration | None = None) -> R:
        """Wait for the root job to finish and return its result.

        Args:
            timeout: Maximum time to wait, or None for no limit. The flow keeps running after a
                timeout.

        Raises:
            JobFailed: The root failed. If a child caused the failure, `finish_reason` is
                "child_failed".
            JobCancelled: The root was cancelled.
            WaitTimeout: The flow did not finish in time.
            PayloadInvalid: The result does not match the declared type.
            JobNotFound: The flow does not exist.
        """
        return await self.root.result(timeout=timeout)

    result_sync = blocking(result)

    async def state(self) -> State:
        """Return the root job's current state.

        Raises:
            JobNotFound: The flow does not exist.
        """
        return await self.root.state()

    state_sync = blocking(state)

    async def why(self) -> Wait | None:
        """Return the reason why the root job is waiting, or None if it is running or finished.

        Raises:
            JobNotFound: The flow does not exist.
        """
        return await self.root.why()

    why_sync = blocking(why)

    async def signal(self, name: str, value: object = True) -> SentSignal:
        """Send a signal to the flow. See `Anvil.signal`."""
        return await self.root.signal(name, value)

    signal_sync = blocking(signal)

    async def approve(self, step: str, value: object = True) -> Decision:
        """Approve a signal step by name, even before it starts. See `Approval.approve`."""
        return await self._client.run(approvals.decide, self.id, step, approvals.approving(value))

    approve_sync = blocking(approve)

    async def reject(self, step: str, reason: str = "") -> Decision:
        """Reject a signal step by name, even before it starts. See `Approval.reject`."""
        return await self._client.run(
            approvals.decide, self.id, step, pb.DecideApprovalRequest(reject_reason=reason)
        )

    reject_sync = blocking(reject)

    async def tree(self, *, depth: int | None = None, max_children: int | None = None) -> FlowTree:
        """Return a snapshot of the flow's jobs.

        Args:
            depth: Maximum number of levels to include. Defaults to 10.
            max_children: Maximum number of children to include per job. Defaults to 100.

        Raises:
            FlowNotFound: The flow does not exist.
        """
        return read_tree(await self._client.run(flow_calls.get_tree, self.id, depth, max_children))

    tree_sync = blocking(tree)

    async def cancel(self, reason: str = "", *, force: bool = False) -> int:
        """Cancel every unfinished job in the flow, without applying `on_failure` policies.

        Args:
            reason: A message of up to 1 KiB to store with the jobs.
            force: Skip or stop clean-up steps and the compensation of durable handlers.

        Returns:
            The number of jobs cancelled or asked to stop. It can be too low if the request had to
            be retried.

        Raises:
            FlowNotFound: The flow does not exist.
        """
        return await self._client.run(flow_calls.cancel, self.id, reason, force)

    cancel_sync = blocking(cancel)

    async def retry(
        self,
        *,
        reset_attempts: bool = False,
        done: str | Sequence[str] | Mapping[str, object] = "",
        result: object = ...,
        force: bool = False,
    ) -> int:
        """Retry every failed or cancelled job in the flow, children first.

        In a graph, this resets the failed steps and every step after them. Other steps keep their
        results.

        Args:
            reset_attempts: Restore each job's full number of attempts instead of granting one more.
            done: A failed step or item to record as completed without running it, such as "load" or
                "each.2", or a list of them. To give each a result, pass a mapping such as
                `{"each.1": 5, "each.2": 6}`. If every one is already completed, nothing is retried.
            result: The result to record for the step in `done`, which must name only one. If it is
                omitted, any later step that refers to that result fails.
            force: Retry although a durable handler ran steps after its failure, or a child that
                failed its parent has been removed.

        Returns:
            The number of jobs retried.

        Raises:
            FlowNotFound: The flow does not exist.
            KeyHeld: Another job now holds one of the idempotency keys.
            JobStateConflict: The retry needs jobs or workspace files that have been removed, or it
                needs `force`.
        """
        return await self._client.run(
            flow_calls.retry, self.id, reset_attempts, done, result, force
        )

    retry_sync = blocking(retry)

    async def plan_retry(
        self, *, done: str | Sequence[str] | Mapping[str, object] = "", result: object = ...
    ) -> list[PlannedStep]:
        """Return the steps that `retry` would run with these arguments, and change nothing.

        Raises:
            OutOfRange: The retry resets more than 10,000 jobs, which is the most that a plan lists.
            CallError: The error that the retry would raise.
        """
        return _read_plan(await self._client.run(flow_calls.plan_retry, self.id, done, result))

    plan_retry_sync = blocking(plan_retry)

    @property
    def _client(self) -> Client:
        return self._ref.app.client


class Merged(msgspec.Struct, frozen=True):
    """The result of `Anvil.add_flow_merge`.

    Attributes:
        flow_id: The flow ID.
        target: A handle to the parent job.
        state: The parent's state after the merge.
        children: Handles to the children, by key.
        existing: Whether all of the children already existed. This is also true if a response was
            lost and the request was retried.
    """

    flow_id: str
    target: Handle[Any]
    state: State
    children: Mapping[str, Handle[Any]]
    existing: bool


class Child[R](msgspec.Struct, frozen=True):
    """A direct child of a job, as returned by `Job.children`.

    Attributes:
        key: The child's key.
        id: The job ID.
        queue: The queue name.
        name: The job name.
        state: The child's state.
        value: The result if the child completed, otherwise None.
        error: A `JobFailed` or `JobCancelled` if the child finished without a result, otherwise
            None.
    """

    key: str
    id: str
    queue: str
    name: str
    state: State
    value: R | None = None
    error: errors.JobEnded | None = None

    def result(self) -> R:
        """Return the child's result.

        Raises:
            JobFailed: The child failed.
            JobCancelled: The child was cancelled.
            LookupError: The child has not finished.
        """
        if self.error is not None:
            raise self.error
        if self.state != "completed":
            raise LookupError(f"child {self.key!r} is {self.state}")
        return cast("R", self.value)


def read_tree(response: pb.GetFlowResponse) -> FlowTree:
    """Convert a GetFlow response to a `FlowTree`."""
    counts = {field.name: count for field, count in response.counts.ListFields()}
    return FlowTree(root=_node(response.root), counts=counts)


def read_children(
    children: Iterable[pb.ChildValue], type_: Any, codec: _codec.Codec | None
) -> dict[str, Child[Any]]:
    """Decode children and index them by key."""
    return {child.key: _child(child, type_, codec) for child in children}


def _read_plan(plan: pb.PlanRetryResponse) -> list[PlannedStep]:
    """Return the steps that the broker says a retry would run. Raises OutOfRange if its list is
    incomplete.
    """
    if plan.truncated:
        raise errors.OutOfRange(
            f"the retry resets more than {len(plan.steps):,} jobs, which is the most that a plan lists; "
            "use Admin.plan_retry to read the first ones, or call retry without a plan"
        )
    steps = retry_plans.steps_to_run(plan)
    return [
        PlannedStep(retry_plans.name_of(step), step.job_id, state_of(step.state)) for step in steps
    ]


def _node(tree: pb.FlowTree) -> Node:
    job = tree.job
    policy = job.on_failure or types_pb2.CHILD_FAILURE_POLICY_IGNORE
    return Node(
        key=job.node_key,
        id=job.job_id,
        queue=job.queue,
        name=job.name,
        state=state_of(job.state),
        on_failure=cast("OnFailure", proto_values.enum_name(types_pb2.ChildFailurePolicy, policy)),
        attempt=job.attempt,
        finish_reason=proto_values.enum_name(types_pb2.FinishReason, job.finish_reason)
        if job.finish_reason
        else "",
        finish_message=job.finish_message,
        pending_children=job.pending_children,
        child_count=job.child_count,
        children=[_node(child) for child in tree.children],
        decision=approvals.read_decision(tree.decision) if tree.HasField("decision") else None,
    )


def _child(child: pb.ChildValue, type_: Any, codec: _codec.Codec | None) -> Child[Any]:
    value, error = None, None
    if child.state == types_pb2.JOB_STATE_COMPLETED:
        try:
            value = _codec.decode(child.value, child.value_content_type, type_, codec)
        except errors.PayloadInvalid as problem:
            raise errors.PayloadInvalid(
                problem.path, f"value of child {child.key!r}: {problem.message}"
            ) from problem
    elif child.finish_reason:
        error = flow_calls.child_error(child)
    return Child(
        key=child.key,
        id=child.job_id,
        queue=child.queue,
        name=child.name,
        state=state_of(child.state),
        value=value,
        error=error,
    )
