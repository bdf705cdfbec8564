"""Gives trees, graphs and pipelines one form, so that they can be added, stored and scheduled in
the same way.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from anvilmq import _codec, errors
from anvilmq._jobs import call_digests, flow_calls
from anvilmq._jobs.specs import JobRef, Spec, not_a_spec_error
from anvilmq._producer.entries import EncodedJob
from anvilmq._producer.protocols import JobType
from anvilmq._transport.routines import blocking
from anvilmq.durations import Duration
from anvilmq.flows import FlowHandle
from anvilmq.graphs import Graph, Pipeline, Shape, Step
from anvilmq_common.jobs import without_unset_marks
from anvilmq_proto.v1 import types_pb2

Flow = Spec[Any] | Graph | Pipeline
FindRef = Callable[[types_pb2.Job], JobRef[Any, Any]]


class Plan(NamedTuple):
    """A flow that is ready to be sent.

    Attributes:
        specs: The jobs that middleware sees.
        put: Fills in the root of a request, given the specs with the middleware's headers.
        handle: Returns a handle, given a way to refer to the root, the flow's ID and whether it
            existed.
    """

    specs: list[Spec[Any]]
    put: Callable[[types_pb2.FlowNode, Sequence[Spec[Any]]], None]
    handle: Callable[[FindRef, str, bool], FlowHandle[Any]]

    def put_new(self, root: types_pb2.FlowNode, specs: Sequence[Spec[Any]]) -> None:
        """Like `put`, for a flow that is being added. One that has an idempotency key also gets a
        call digest.
        """
        self.put(root, specs)
        flow_calls.put_failure_policies(root.children)
        if root.job.idempotency_key or root.graph.idempotency_key:
            payloads: list[bytes] = []
            outline = types_pb2.FlowNode()
            self.put(outline, [_outline(spec, payloads) for spec in self.specs])
            if outline.HasField("graph"):
                outline.graph.match_key_only = False
                _remove_unset_marks(outline.graph)
            structure = outline.SerializeToString(deterministic=True)
            root.call_digest = call_digests.half(b"".join(payloads)) + call_digests.half(structure)


def _remove_unset_marks(graph: types_pb2.Graph) -> None:
    """Ignore which fields of a graph's models were set, as the digest of a payload does."""

    def unmarked(text: str) -> str:
        return without_unset_marks(text.encode()).decode()

    graph.result_json = unmarked(graph.result_json)
    for step in (*graph.steps, *graph.finally_steps):
        step.for_each_json = unmarked(step.for_each_json)
        if step.HasField("template"):
            step.template.parameters_json = unmarked(step.template.parameters_json)


def _outline(spec: Spec[Any], payloads: list[bytes]) -> Spec[Any]:
    """Replace each job of a tree with the digest of its own options, and collect the digests of the
    payloads.
    """
    ref, job = spec.ref, spec.wire
    try:
        # Only the declared type shows which arrays are sets.
        kinds: tuple[Any, Any] = (Any, ref.payload_type)
        parsed, value = (
            _codec.decode(job.data, job.content_type, kind, ref.app.codec) for kind in kinds
        )
        payloads.append(
            call_digests.of_payload(call_digests.sort_sets(parsed, value), ref.app.codec)
        )
    except Exception:  # noqa: BLE001 - validators are user code, and a payload with references need not fit its type
        is_json = job.content_type in ("", _codec.JSON)
        payloads.append(call_digests.half(without_unset_marks(job.data) if is_json else job.data))
    return msgspec.structs.replace(
        spec,
        job=EncodedJob(b"", call_digests.of_changes(spec.job.spec, ref._encoded_defaults)),  # noqa: SLF001
        children={key: _outline(spec.children[key], payloads) for key in sorted(spec.children)},
    )


def plan(flow: Flow) -> Plan:
    """Prepare a flow. A value of the wrong type is reported when its specs go through the
    middleware.
    """
    if not isinstance(flow, Graph | Pipeline):
        if isinstance(flow, Spec):
            flow_calls.warn_about_repeats(flow)
        return Plan(
            [flow],
            lambda root, specs: flow_calls.put_tree(root, specs[0]),
            lambda _, flow_id, existing: FlowHandle(flow.ref, flow_id, existing=existing),
        )
    graph, shape = flow._to_graph() if isinstance(flow, Pipeline) else (flow, None)  # noqa: SLF001
    specs = dict(graph._specs)  # noqa: SLF001
    if not specs and not any(step.HasField("template") for step in graph._steps.values()):  # noqa: SLF001
        raise ValueError(f"{graph!r} needs at least one step with a job")
    # The broker chooses the queue of a graph that consists of templates.
    queue = next((spec.wire.queue for spec in specs.values()), "default")

    def handle(find_ref: FindRef, flow_id: str, existing: bool) -> FlowHandle[Any]:
        root = find_ref(types_pb2.Job(queue=queue, name=graph.name, jobless=True))
        if shape is None:
            return FlowHandle(root, flow_id, existing=existing)
        return _PipelineHandle(root, flow_id, existing, shape, specs)

    return Plan(list(specs.values()), graph._put, handle)  # noqa: SLF001


def to_root(flow: Flow) -> types_pb2.FlowNode:
    """Build a flow's root without running middleware."""
    if not isinstance(flow, Spec | Graph | Pipeline):
        raise not_a_spec_error(flow, "a flow must be a Graph, a chain or a Spec")
    planned, root = plan(flow), types_pb2.FlowNode()
    planned.put(root, planned.specs)
    flow_calls.put_failure_policies(root.children)
    return root


class _PipelineHandle(FlowHandle[Any]):
    """Returns the result of a pipeline's last jobs, decoded to their declared types."""

    __slots__ = ("_shape", "_specs")

    def __init__(
        self,
        root: JobType[Any],
        flow_id: str,
        existing: bool,
        shape: Shape,
        specs: Mapping[str, Spec[Any]],
    ) -> None:
        super().__init__(root, flow_id, existing=existing)
        self._shape = shape
        self._specs = specs

    async def result(self, *, timeout: Duration | None = None) -> Any:
        results = await super().result(timeout=timeout)
        values = {
            name: (msgspec.json.encode(value), _codec.JSON) for name, value in results.items()
        }
        if any(name not in values for name in _names(self._shape)):
            # The root omits results that are too large or are not JSON.
            children = await self._client.run(flow_calls.get_children, self.id)
            values |= {child.key: (child.value, child.value_content_type) for child in children}

        def decode(shape: Shape) -> Any:
            if not isinstance(shape, Step):
                return [decode(part) for part in shape]
            if shape.name not in values:
                raise errors.JobNotFound(
                    f"step {shape.name!r} of flow {self.id} has been removed, along with its result"
                )
            ref = self._specs[shape.name].ref
            return _codec.decode(*values[shape.name], ref.result_type, ref.app.codec)

        return decode(self._shape)

    result_sync = blocking(result)  # type: ignore[arg-type]  # Only the type of `self` differs.


def _names(shape: Shape) -> list[str]:
    return (
        [shape.name]
        if isinstance(shape, Step)
        else [name for part in shape for name in _names(part)]
    )
