"""Checks the templates that a flow runs as steps, before any of them is expanded (rule 9.12)."""

from collections.abc import Callable
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import flow, parameters, references
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.domain.messages.graphs import StepKind
from anvilmq_broker.domain.messages.templates import TemplateSpec
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.queues.limits import Limits

MAX_BYTES: Final = 1 << 20
"""Maximum size of a template that runs inside another flow, because the engine loop renders it."""


class _Extent(NamedTuple):
    """The nodes and levels that expanding adds, if each loop has one item."""

    nodes: int
    levels: int


class _Refused(Exception):
    def __init__(self, rejection: Rejection) -> None:
        self.rejection = rejection


class Composer:
    """Loads each template once, and checks it against a caller's queue patterns and the limits."""

    def __init__(
        self, find: Callable[[str], TemplateSpec | None], allowed: list[str] | None, bounds: Limits
    ) -> None:
        self._find, self._allowed, self._bounds = find, allowed, bounds
        self._checked: dict[str, tuple[TemplateSpec, _Extent]] = {}

    def prepare(
        self, nodes: list[NewNode], prefix: str = "root", *, zone: str = "", storing: str = ""
    ) -> list[NewNode] | Rejection:
        """Check the steps that run other templates, and return the nodes ready to be stored.

        Those templates are expanded later, so each such step records the queue patterns that the
        client is authorized for. Missing queues are filled in too. A graph takes the queue of the
        first template that it runs, and any other node takes its parent's queue.

        Args:
            prefix: The request field that contains the nodes, for error messages.
            zone: The flow's time zone, which those steps also record.
            storing: If the nodes define a template, its name. The patterns and the time zone are
                then not recorded, because each run has its own.
        """
        if not any(node.step and node.step.template for node in nodes):
            return nodes
        prepared = list(nodes)
        node_count = len(nodes) - 1  # The root does not count.
        for index, (node, level) in enumerate(zip(nodes, flow.levels(nodes), strict=True)):
            if node.step is None or node.step.template is None:
                continue
            try:
                spec, growth = self._visit(node, callers=(storing,))
                node_count += growth.nodes
                _refuse_if(flow.check_growth(node_count, level + growth.levels, self._bounds))
            except _Refused as error:
                field = f"{flow.path(nodes, index, prefix)}.template"
                message = f"{field}: in step {node.key!r}, {error.rejection.message}"
                return replace(error.rejection, message=message, field=field)
            if not storing:
                call = replace(node.step.template, allowed=self._allowed, zone=zone)
                prepared[index] = replace(node, step=replace(node.step, template=call))
            is_root = node.parent < 0
            graph_index = index if is_root else node.parent
            template_queue = spec.nodes[0].job.queue
            prepared[graph_index] = _in_queue(prepared[graph_index], template_queue)
        return [
            node if node.job.queue else _in_queue(node, prepared[node.parent].job.queue)
            for node in prepared
        ]

    def load(self, node: NewNode) -> TemplateSpec | Rejection:
        """Return the template that a node runs."""
        try:
            return self._visit(node, ())[0]
        except _Refused as error:
            return error.rejection

    def _visit(self, node: NewNode, callers: tuple[str, ...]) -> tuple[TemplateSpec, _Extent]:
        assert node.step is not None
        assert node.step.template is not None
        name = node.step.template.name
        if name in callers:
            cycle = " -> ".join((*callers[callers.index(name) :], name))
            raise _Refused(
                Rejection(
                    "TEMPLATE_INVALID", f"the template runs itself ({cycle}); use a loop instead"
                )
            )
        if name not in self._checked:
            _refuse_if(flow.check_growth(0, len(callers), self._bounds))
            self._checked[name] = self._measure(name, (*callers, name))
        spec, extent = self._checked[name]
        _check_names(name, spec, node.job.data)
        is_loop = node.step.kind is StepKind.FOR_EACH
        return spec, _Extent(extent.nodes + is_loop, extent.levels + is_loop)

    def _measure(self, name: str, callers: tuple[str, ...]) -> tuple[TemplateSpec, _Extent]:
        if (spec := self._find(name)) is None:
            raise _Refused(rejections.template_not_found(name))
        _refuse_if(queue_scope.check_queues(spec.queues, self._allowed))
        if (size := len(msgspec.msgpack.encode(spec))) > MAX_BYTES:
            message = f"template {name!r} has {size} bytes, but the limit inside another flow is {MAX_BYTES}; reduce its data"
            raise _Refused(Rejection("TEMPLATE_INVALID", message))
        # The node that runs a graph takes the place of its root.
        is_graph = spec.nodes[0].step is not None
        count, deepest = len(spec.nodes) - is_graph, 0
        for node, level in zip(spec.nodes, flow.levels(spec.nodes, -is_graph), strict=True):
            below = (
                self._visit(node, callers)[1] if node.step and node.step.template else _Extent(0, 0)
            )
            count, deepest = count + below.nodes, max(deepest, level + below.levels)
            _refuse_if(flow.check_growth(count, deepest, self._bounds))
        return spec, _Extent(count, deepest)


def _check_names(name: str, spec: TemplateSpec, document: bytes) -> None:
    """Reject unknown and missing parameters. Their values may be unknown until the step starts."""
    given = msgspec.json.decode(
        references.to_source(document) or b"{}", type=dict[str, msgspec.Raw]
    )
    _refuse_if(parameters.check_names(spec.parameters, given, f"template {name!r}"))


def _refuse_if(rejection: Rejection | None) -> None:
    if rejection is not None:
        raise _Refused(rejection)


def _in_queue(node: NewNode, queue: str) -> NewNode:
    return node if node.job.queue else replace(node, job=replace(node.job, queue=queue))
