"""Checks and renders flow templates without a running broker.

This imports the broker's parameter and placeholder rules so that the two cannot diverge.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any, Final

from anvilmq.cli.input import graph_rules
from anvilmq.cli.input.validation import check_job
from anvilmq.manifests.specs import ManifestError
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import parameters, substitution
from anvilmq_proto.v1 import flow_template_service_pb2 as pb
from anvilmq_proto.v1 import types_pb2

MAX_DEPTH: Final = 10
MAX_NODES: Final = 1_000
"""MAX_DEPTH and MAX_NODES are the broker's default limits."""
_JSON: Final = ("", "application/json")
_RUN_ID: Final = "dry-run"


def lint(template: pb.FlowTemplate) -> list[str]:
    """Return the template's errors, each prefixed with a field path."""
    rejection = parameters.check(_declared(template))
    if rejection is not None:
        return [rejection.message]
    if template.root.HasField("graph"):
        return graph_rules.lint(template.root, _declared(template))
    known = {f"params.{parameter.name}" for parameter in template.parameters}
    nodes = list(_walk(template.root, "root"))
    problems = [problem for where, _, node in nodes for problem in _node_errors(node, where, known)]
    problems += [
        f"{where}: is at depth {level}, but the limit is {MAX_DEPTH}"
        for where, level, _ in nodes
        if level == MAX_DEPTH + 1
    ]
    if len(nodes) > MAX_NODES:
        problems.append(f"nodes: at most {MAX_NODES} are allowed, got {len(nodes)}")
    if template.root.job.idempotency_key:
        problems.append("root.job.idempotencyKey: cannot be set on the root; use --run-key instead")
    return problems


def unused(template: pb.FlowTemplate) -> list[str]:
    """Return the names of the parameters that no placeholder refers to."""
    used = {name for _, _, node in _walk(template.root, "root") for text in _texts(node) for name in _names(text)}
    return [parameter.name for parameter in template.parameters if f"params.{parameter.name}" not in used]


def render(template: pb.FlowTemplate, parameters_json: str, run: Mapping[str, str]) -> types_pb2.FlowNode:
    """Substitute parameters and `run` values such as "run.date" into the tree. Raises ManifestError on failure."""
    bound = parameters.bind(_declared(template), parameters_json, "parameters")
    if isinstance(bound, Rejection):
        raise ManifestError(bound.message)
    if template.root.HasField("graph"):
        return graph_rules.render(template.root, _declared(template), parameters_json, run)
    values = {"run.id": _RUN_ID, **run, **{f"params.{name}": value for name, value in bound.items()}}
    root = types_pb2.FlowNode()
    root.CopyFrom(template.root)
    for where, level, node in _walk(root, "root"):
        _render_job(node.job, where, values)
        # Apply the same defaults as the broker.
        node.job.content_type = node.job.content_type or "application/json"
        if level > 1:
            node.on_failure = node.on_failure or types_pb2.CHILD_FAILURE_POLICY_IGNORE
    return root


def _declared(template: pb.FlowTemplate) -> list[parameters.Parameter]:
    return [
        parameters.Parameter(
            name=parameter.name,
            type=parameter.type,
            default_json=parameter.default_json if parameter.HasField("default_json") else None,
            description=parameter.description,
            enum_json=tuple(parameter.enum_json),
        )
        for parameter in template.parameters
    ]


def _walk(node: types_pb2.FlowNode, where: str, level: int = 1) -> Iterator[tuple[str, int, types_pb2.FlowNode]]:
    """Yield the path, depth and message of each node, parents first."""
    yield where, level, node
    for index, child in enumerate(node.children):
        yield from _walk(child, f"{where}.children[{index}]", level + 1)


def _node_errors(node: types_pb2.FlowNode, where: str, known: Collection[str]) -> Iterator[str]:
    job = node.job
    try:
        check_job(job, f"{where}.job")
    except ManifestError as problem:
        yield str(problem)
    for field, text in _string_fields(job):
        if (fault := _placeholder_error(substitution.check, text, known)) is not None:
            yield f"{where}.job.{field}: {fault}"
    if (
        job.data
        and job.content_type in _JSON
        and (fault := _placeholder_error(substitution.check_json, job.data, known)) is not None
    ):
        yield f"{where}.job.data: {fault}"


def _placeholder_error(check: Callable[[Any, Any], object], text: object, known: Collection[str]) -> str | None:
    try:
        check(text, known)
    except substitution.SubstitutionError as fault:
        return str(fault)
    return None


def _string_fields(job: types_pb2.JobSpec) -> Iterator[tuple[str, str]]:
    """Yield the fields other than the payload that can contain placeholders."""
    yield "groupId", job.group_id
    yield "customId", job.custom_id
    yield "idempotencyKey", job.idempotency_key
    yield from ((f"headers.{key}", value) for key, value in sorted(job.headers.items()))
    yield from ((f"labels.{key}", value) for key, value in sorted(job.labels.items()))


def _texts(node: types_pb2.FlowNode) -> Iterator[str]:
    for job in (node.job, *(step.job for step in node.graph.steps)):
        yield from (text for _, text in _string_fields(job))
        yield job.data.decode(errors="replace")
    for step in node.graph.steps:
        yield from (step.for_each_json, step.when.value_json)


def _names(text: str) -> Iterator[str]:
    try:
        yield from substitution.names(text)
    except substitution.SubstitutionError:
        # `lint` reports this error.
        return


def _render_job(job: types_pb2.JobSpec, where: str, values: Mapping[str, Any]) -> None:
    field = "data"
    try:
        if job.data and job.content_type in _JSON:
            job.data = substitution.render_json(job.data, values)
        field = "groupId"
        job.group_id = substitution.render(job.group_id, values)
        field = "customId"
        job.custom_id = substitution.render(job.custom_id, values)
        field = "idempotencyKey"
        job.idempotency_key = substitution.render(job.idempotency_key, values)
        for name, texts in (("headers", job.headers), ("labels", job.labels)):
            for key in sorted(texts):
                field = f"{name}.{key}"
                texts[key] = substitution.render(texts[key], values)
    except substitution.SubstitutionError as fault:
        raise ManifestError(f"{where}.job.{field}: {fault}") from fault
