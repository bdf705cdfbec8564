"""The calls of an app about flows, async and plain alike. How they are built and repeated: `_flow_calls`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, TypeVar

from anvilmq import _flow_calls, durations, options
from anvilmq._app.connection import AppConnection
from anvilmq._flow_calls import AddedFlow
from anvilmq._transport.iothread import Reply, forbid_on_loop
from anvilmq.durations import Duration
from anvilmq.flows import FlowHandle, Merged
from anvilmq.handles import Handle, state_of
from anvilmq.jobs import JobRef, Spec

if TYPE_CHECKING:
    from anvilmq_proto.v1 import flow_service_pb2, types_pb2

R = TypeVar("R")


class FlowCalls(AppConnection):
    """See the module."""

    async def add_flow(self, spec: Spec[R], *, timeout: Duration | None = None) -> FlowHandle[R]:
        """Add a tree of jobs in one transaction: `add_flow(album.spec(…, children={"cover": resize.spec(…)}))`.

        Leaves start at once, each other job when all its children have ended; the last one is the spec itself, the
        root. An idempotency_key on it makes the call safe to repeat from another process: the same tree again gives
        the flow of the first, `existing` then. A connection that breaks adds nothing twice, with or without. timeout:
        by default 30 s. Raises FlowTooDeep, FlowTooLarge, IdempotencyKeyReused, PayloadTooLarge, InvalidArgument with
        the path of the node (`root.children[2].job.priority`), PermissionDenied, Unavailable.
        """
        return self._flow_of(spec, await self._add_flow(spec, timeout))

    def add_flow_sync(self, spec: Spec[R], *, timeout: Duration | None = None) -> FlowHandle[R]:
        """The same in a thread without a loop."""
        forbid_on_loop("add_flow_sync()", "await add_flow()")
        return self._flow_of(spec, self._add_flow(spec, timeout).result())

    async def add_flow_bulk(self, specs: Iterable[Spec[R]], *, timeout: Duration | None = None) -> list[FlowHandle[R]]:
        """Add many trees in one transaction, all or none: at most 100, 16 MiB. Raises as add_flow, BatchTooLarge.

        The error's `index` names the tree that was refused.
        """
        trees = list(specs)
        answers = await self._add_flow_bulk(trees, timeout)
        return [self._flow_of(spec, added) for spec, added in zip(trees, answers, strict=True)]

    def add_flow_bulk_sync(self, specs: Iterable[Spec[R]], *, timeout: Duration | None = None) -> list[FlowHandle[R]]:
        """The same in a thread without a loop."""
        forbid_on_loop("add_flow_bulk_sync()", "await add_flow_bulk()")
        trees = list(specs)
        answers = self._add_flow_bulk(trees, timeout).result()
        return [self._flow_of(spec, added) for spec, added in zip(trees, answers, strict=True)]

    async def add_flow_merge(
        self,
        under: JobRef[Any, Any],
        idempotency_key: str,
        children: Mapping[str, Spec[Any]],
        *,
        timeout: Duration | None = None,
    ) -> Merged:
        """Add trees under a job that waits, found by its definition and key; it then waits for them as well.

        children: by key, which also tell a repeat: `existing` then. A handler adds below its own job with
        `job.add_children`. Raises FlowTargetNotFound, FlowTargetTerminal, FlowTargetActive, FlowChildExists when some
        of them are there already, and what add_flow raises.
        """
        return self._merged_of(under, children, await self._add_flow_merge(under, idempotency_key, children, timeout))

    def add_flow_merge_sync(
        self,
        under: JobRef[Any, Any],
        idempotency_key: str,
        children: Mapping[str, Spec[Any]],
        *,
        timeout: Duration | None = None,
    ) -> Merged:
        """The same in a thread without a loop."""
        forbid_on_loop("add_flow_merge_sync()", "await add_flow_merge()")
        answer = self._add_flow_merge(under, idempotency_key, children, timeout).result()
        return self._merged_of(under, children, answer)

    async def run_template(
        self,
        name: str,
        parameters: Mapping[str, Any] | None = None,
        *,
        run_key: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> FlowHandle[Any]:
        """Add the flow that a stored template makes with these parameters.

        run_key: the same template, parameters and key again give the same flow, `existing` then; at most 120 bytes.
        headers: put on every node. Raises TemplateNotFound, ParameterInvalid, IdempotencyKeyReused for other
        parameters, and what add_flow raises.
        """
        return self._run_of(*await self._run_template(name, parameters, run_key, headers))

    def run_template_sync(
        self,
        name: str,
        parameters: Mapping[str, Any] | None = None,
        *,
        run_key: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> FlowHandle[Any]:
        """The same in a thread without a loop."""
        forbid_on_loop("run_template_sync()", "await run_template()")
        return self._run_of(*self._run_template(name, parameters, run_key, headers).result())

    def flow(self, root: JobRef[Any, R], flow_id: str) -> FlowHandle[R]:
        """The handle of a flow that was added earlier, by the definition of its root. Asks nobody."""
        return FlowHandle(root, flow_id)

    def _add_flow(self, spec: Spec[Any], timeout: Duration | None) -> Reply[AddedFlow]:
        client, request, timeout_s = self.client, _flow_calls.flow_of(spec), _flow_s(timeout)
        return client.io.run(lambda: _flow_calls.add(client, request, timeout_s))

    def _add_flow_bulk(self, specs: Sequence[Spec[Any]], timeout: Duration | None) -> Reply[list[AddedFlow]]:
        client, request, timeout_s = self.client, _flow_calls.flows_of(specs), _flow_s(timeout)
        return client.io.run(lambda: _flow_calls.add_bulk(client, request, timeout_s))

    def _add_flow_merge(
        self, under: JobRef[Any, Any], key: str, children: Mapping[str, Spec[Any]], timeout: Duration | None
    ) -> Reply[flow_service_pb2.AddFlowMergeResponse]:
        client, timeout_s = self.client, _flow_s(timeout)
        request = _flow_calls.merge_by_key(under, key, children)
        return client.io.run(lambda: _flow_calls.merge(client, request, timeout_s))

    def _run_template(
        self,
        name: str,
        parameters: Mapping[str, Any] | None,
        run_key: str | None,
        headers: Mapping[str, str] | None,
    ) -> Reply[tuple[types_pb2.Job, bool]]:
        options.check_run_key(run_key)
        client = self.client
        return client.io.run(lambda: _flow_calls.run_template(client, name, parameters or {}, run_key, headers))

    def _flow_of(self, spec: Spec[R], added: AddedFlow) -> FlowHandle[R]:
        return FlowHandle(spec.ref, added.flow_id, existing=added.existing)

    def _run_of(self, root: types_pb2.Job, existing: bool) -> FlowHandle[Any]:
        return FlowHandle(self._ref_of(root), root.job_id, existing=existing)

    def _merged_of(
        self,
        under: JobRef[Any, Any],
        children: Mapping[str, Spec[Any]],
        answer: flow_service_pb2.AddFlowMergeResponse,
    ) -> Merged:
        return Merged(
            flow_id=answer.flow_id,
            target=Handle(under, answer.target_job_id),
            state=state_of(answer.target_state),
            children={it.key: Handle(children[it.key].ref, it.job_id) for it in answer.children},
            existing=answer.existing,
        )


def _flow_s(timeout: Duration | None) -> float:
    return _flow_calls.FLOW_S if timeout is None else durations.parse_s(timeout)
