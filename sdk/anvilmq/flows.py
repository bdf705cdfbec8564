"""Trees of jobs: what `app.add_flow` and its like return, and what a handler sees of its children.

One path for async and sync: each method starts a call on the I/O loop, and awaits it or waits for it. The calls:
_flow_calls.py.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

import msgspec

from anvilmq import _codec, _flow_calls, _words, errors
from anvilmq._transport.iothread import Reply, forbid_on_loop
from anvilmq.durations import Duration
from anvilmq.handles import Handle, State, Wait, state_of
from anvilmq.options import OnFailure
from anvilmq_proto.v1 import flow_service_pb2 as pb
from anvilmq_proto.v1 import types_pb2

if TYPE_CHECKING:
    from anvilmq.jobs import JobRef

R = TypeVar("R")


class Node(msgspec.Struct, frozen=True):
    """A job of a flow.

    key: its name among its siblings, "" for the root. on_failure: see OnFailure. finish_reason: in lower case, "" while
    it goes on; finish_message: in words. pending_children: those it waits for. child_count: all there are; more than
    `children` holds when some, or the levels below, were left out.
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

    def walk(self) -> Iterator[Node]:
        """This node and all below it, a parent before its children."""
        yield self
        for child in self.children:
            yield from child.walk()


class FlowTree(msgspec.Struct, frozen=True):
    """A flow as it is now. counts: nodes of the whole flow by state, those that are left out too; no zeros."""

    root: Node
    counts: Mapping[str, int]


class FlowHandle(Generic[R]):
    """A flow. `existing`: the add met an earlier one of the same key and content. Any loop, any thread.

    id: of the flow, and of its root. root: the job that runs last, with the type of its result.
    """

    __slots__ = ("_ref", "existing", "id", "root")

    def __init__(self, ref: JobRef[Any, R], flow_id: str, *, existing: bool = False) -> None:
        self._ref = ref
        self.id = flow_id
        self.root = Handle(ref, flow_id, existing=existing)
        self.existing = existing

    def __repr__(self) -> str:
        return f"<flow {self._ref.queue}/{self._ref.name} {self.id}{' existing' if self.existing else ''}>"

    async def result(self, *, timeout: Duration | None = None) -> R:
        """Wait until the root ends, and return what its handler returned. timeout: None = as long as it takes.

        Raises as `Handle.result`; JobFailed with the finish_reason "child_failed" when a child failed that the root
        could not do without.
        """
        return await self.root.result(timeout=timeout)

    def result_sync(self, *, timeout: Duration | None = None) -> R:
        """The same in a thread without a loop."""
        return self.root.result_sync(timeout=timeout)

    async def state(self) -> State:
        """The state of the root now. JobNotFound."""
        return await self.root.state()

    def state_sync(self) -> State:
        """The same in a thread without a loop."""
        return self.root.state_sync()

    async def why(self) -> Wait | None:
        """Why the root does not run now; None when it runs or has ended. JobNotFound."""
        return await self.root.why()

    def why_sync(self) -> Wait | None:
        """The same in a thread without a loop."""
        return self.root.why_sync()

    async def tree(self, *, depth: int | None = None, max_children: int | None = None) -> FlowTree:
        """The whole tree as it is now. depth: levels, by default 10. max_children: of each node, by default 100.

        FlowNotFound.
        """
        return await self._tree(depth, max_children)

    def tree_sync(self, *, depth: int | None = None, max_children: int | None = None) -> FlowTree:
        """The same in a thread without a loop."""
        forbid_on_loop("tree_sync()", "await tree()")
        return self._tree(depth, max_children).result()

    async def cancel(self, reason: str = "") -> int:
        """Cancel every node that has not ended; how many that were, active ones whose worker is told included.

        Policies of children do nothing then. What a first try cancelled whose answer was lost is not counted. reason:
        at most 1 KiB. FlowNotFound.
        """
        return await self._cancel(reason)

    def cancel_sync(self, reason: str = "") -> int:
        """The same in a thread without a loop."""
        forbid_on_loop("cancel_sync()", "await cancel()")
        return self._cancel(reason).result()

    async def retry(self, *, reset_attempts: bool = False) -> int:
        """Retry every node that failed or was cancelled, children first; how many. FlowNotFound, KeyHeld.

        reset_attempts: with all its attempts again, not one more.
        """
        return await self._retry(reset_attempts)

    def retry_sync(self, *, reset_attempts: bool = False) -> int:
        """The same in a thread without a loop."""
        forbid_on_loop("retry_sync()", "await retry()")
        return self._retry(reset_attempts).result()

    # ------------------------------------------------------------------------------------------- one path for both

    def _tree(self, depth: int | None, max_children: int | None) -> Reply[FlowTree]:
        client = self._ref.app.client

        async def asked() -> FlowTree:
            return read_tree(await _flow_calls.get_tree(client, self.id, depth, max_children))

        return client.io.run(asked)

    def _cancel(self, reason: str) -> Reply[int]:
        client = self._ref.app.client
        return client.io.run(lambda: _flow_calls.cancel(client, self.id, reason))

    def _retry(self, reset_attempts: bool) -> Reply[int]:
        client = self._ref.app.client
        return client.io.run(lambda: _flow_calls.retry(client, self.id, reset_attempts=reset_attempts))


class Merged(msgspec.Struct, frozen=True):
    """What `app.add_flow_merge` did. existing: all of it was there already, nothing was added: by an earlier call, or
    by a first try of this one whose answer was lost.

    target: the job under which the children are; state: of the target then. children: by key.
    """

    flow_id: str
    target: Handle[Any]
    state: State
    children: Mapping[str, Handle[Any]]
    existing: bool


class Child(msgspec.Struct, Generic[R], frozen=True):
    """A direct child as its parent sees it.

    value: what its handler returned, None unless it completed. error: JobFailed or JobCancelled when that is how it
    ended, else None.
    """

    key: str
    id: str
    queue: str
    name: str
    state: State
    value: R | None = None
    error: errors.JobEnded | None = None

    def result(self) -> R:
        """The value of a child that completed. Raises its error; LookupError when it has not ended."""
        if self.error is not None:
            raise self.error
        if self.state != "completed":
            raise LookupError(f"child {self.key!r} is {self.state}")
        return cast("R", self.value)


# ----------------------------------------------------------------------------------------------------- conversions


def read_tree(answer: pb.GetFlowResponse) -> FlowTree:
    """A tree as the broker answered it."""
    counts = {field.name: count for field, count in answer.counts.ListFields()}
    return FlowTree(root=_node(answer.root), counts=counts)


def read_children(children: Iterable[pb.ChildValue], type_: Any, codec: _codec.Codec | None) -> dict[str, Child[Any]]:
    """The children of a job by key. PayloadInvalid names the child."""
    return {child.key: _child(child, type_, codec) for child in children}


def _node(tree: pb.FlowTree) -> Node:
    job = tree.job
    policy = job.on_failure or types_pb2.CHILD_FAILURE_POLICY_IGNORE
    return Node(
        key=job.node_key,
        id=job.job_id,
        queue=job.queue,
        name=job.name,
        state=state_of(job.state),
        on_failure=cast("OnFailure", _words.word(types_pb2.ChildFailurePolicy, policy)),
        attempt=job.attempt,
        finish_reason=_words.word(types_pb2.FinishReason, job.finish_reason) if job.finish_reason else "",
        finish_message=job.finish_message,
        pending_children=job.pending_children,
        child_count=job.child_count,
        children=[_node(child) for child in tree.children],
    )


def _child(child: pb.ChildValue, type_: Any, codec: _codec.Codec | None) -> Child[Any]:
    value, error = None, None
    if child.state == types_pb2.JOB_STATE_COMPLETED:
        try:
            value = _codec.decode(child.value, child.value_content_type, type_, codec)
        except errors.PayloadInvalid as problem:
            raise errors.PayloadInvalid(problem.path, f"value of child {child.key!r}: {problem.message}") from problem
    elif child.finish_reason:
        error = _error(child)
    return Child(
        key=child.key,
        id=child.job_id,
        queue=child.queue,
        name=child.name,
        state=state_of(child.state),
        value=value,
        error=error,
    )


def _error(child: pb.ChildValue) -> errors.JobEnded:
    reason = _words.word(types_pb2.FinishReason, child.finish_reason)
    what = _words.error_text(child.error)
    if child.state == types_pb2.JOB_STATE_CANCELLED:
        text = f"child {child.key!r} was cancelled: {what or reason}"
        return errors.JobCancelled(text, job_id=child.job_id, finish_reason=reason, attempts=0)
    return errors.JobFailed(
        f"child {child.key!r} failed ({reason}){': ' if what else ''}{what}",
        job_id=child.job_id,
        finish_reason=reason,
        attempts=0,
        error_type=child.error.type,
        error_message=child.error.message,
        error_stack=child.error.stack,
    )
