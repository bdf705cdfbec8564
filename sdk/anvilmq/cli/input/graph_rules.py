"""Checks and renders templates of graphs without a running broker, using the broker's own code."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from functools import partial

from anvilmq.manifests.specs import ManifestError
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import graph, template
from anvilmq_broker.domain.flows.parameters import Parameter
from anvilmq_broker.domain.messages.templates import TemplateSpec
from anvilmq_broker.domain.queues import limits as store_limits
from anvilmq_broker.gateway import limits
from anvilmq_broker.gateway.convert.graphs import graph_message, parse_graph
from anvilmq_broker.gateway.convert.job_specs import parse_job_spec
from anvilmq_broker.gateway.errors import Rejected
from anvilmq_proto.v1 import types_pb2


def lint(root: types_pb2.FlowNode, parameters: Sequence[Parameter]) -> list[str]:
    """Return the first error in the graph, prefixed with a field path."""
    try:
        rejection = template.check(_parse(root, parameters), store_limits.NONE)
    except Rejected as error:
        rejection = error.rejection
    return [] if rejection is None else [_describe(rejection)]


def render(
    root: types_pb2.FlowNode, parameters: Sequence[Parameter], parameters_json: str, run: Mapping[str, str]
) -> types_pb2.FlowNode:
    """Substitute the parameters and the run's values into a valid graph. Raises ManifestError on failure."""
    at_ms = round(datetime.fromisoformat(run["run.time"]).timestamp() * 1_000)
    stored = template.Template("", _parse(root, parameters), "", 0, 0)
    nodes = template.render(stored, parameters_json, template.Run(template.DRY_RUN, at_ms), store_limits.NONE)
    if isinstance(nodes, Rejection):
        raise ManifestError(nodes.message if nodes.field == "parameters_json" else _describe(nodes))
    return types_pb2.FlowNode(graph=graph_message([graph.to_source(node) for node in nodes]))


def _parse(root: types_pb2.FlowNode, parameters: Sequence[Parameter]) -> TemplateSpec:
    bounds = limits.Limits()
    nodes = parse_graph(root, "root", partial(parse_job_spec, bounds=bounds, in_flow=True), bounds)
    return TemplateSpec(nodes, list(parameters))


def _describe(rejection: Rejection) -> str:
    # A job's own errors start with the last part of the path.
    head, _, problem = rejection.message.partition(": ")
    return (
        f"{rejection.field or 'root.graph.steps'}: {problem if rejection.field.endswith(head) else rejection.message}"
    )
