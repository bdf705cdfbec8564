"""What a flow template may say, and what it becomes for given parameters: without a broker.

The rules of placeholders and parameters are the broker's own, pure modules of the same wheel: written twice they would
drift. This is the only place of the SDK that imports them.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any, Final

from anvilmq.cli.input.documents import Problem, check_job
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import parameters, substitution
from anvilmq_proto.v1 import flow_template_service_pb2 as pb
from anvilmq_proto.v1 import types_pb2

MAX_DEPTH: Final = 10
MAX_NODES: Final = 1_000
"""What a broker allows if it is not set otherwise."""
_JSON: Final = ("", "application/json")
_RUN_ID: Final = "dry-run"


def lint(template: pb.FlowTemplate) -> list[str]:
    """All that is wrong with it, each with its path; empty: it is good for a broker with the usual bounds."""
    declared = parameters.check(_declared(template))
    if declared is not None:
        return [declared.message]
    known = {f"params.{it.name}" for it in template.parameters}
    nodes = list(_walk(template.root, "root"))
    found = [problem for where, _, node in nodes for problem in _faults(node, where, known)]
    found += [
        f"{where}: stands on level {level}; a flow has at most {MAX_DEPTH}"
        for where, level, _ in nodes
        if level == MAX_DEPTH + 1
    ]
    if len(nodes) > MAX_NODES:
        found.append(f"nodes: {len(nodes)}; a flow has at most {MAX_NODES}")
    if template.root.job.idempotency_key:
        found.append("root.job.idempotencyKey: leave it out; a run's key is --run-key")
    return found


def unused(template: pb.FlowTemplate) -> list[str]:
    """Parameters that stand nowhere."""
    used = {name for _, _, node in _walk(template.root, "root") for text in _texts(node) for name in _names(text)}
    return [it.name for it in template.parameters if f"params.{it.name}" not in used]


def render(template: pb.FlowTemplate, parameters_json: str, run: Mapping[str, str]) -> types_pb2.FlowNode:
    """The tree for these parameters. run: time and date, such as {"run.time": …, "run.date": …}. Raises Problem."""
    bound = parameters.bind(_declared(template), parameters_json, "parameters")
    if isinstance(bound, Rejection):
        raise Problem(bound.message)
    values = {"run.id": _RUN_ID, **run, **{f"params.{name}": value for name, value in bound.items()}}
    root = types_pb2.FlowNode()
    root.CopyFrom(template.root)
    for where, level, node in _walk(root, "root"):
        _render_job(node.job, where, values)
        # What a broker fills in.
        node.job.content_type = node.job.content_type or "application/json"
        if level > 1:
            node.on_failure = node.on_failure or types_pb2.CHILD_FAILURE_POLICY_IGNORE
    return root


def _declared(template: pb.FlowTemplate) -> list[parameters.Parameter]:
    return [
        parameters.Parameter(
            name=it.name,
            type=it.type,
            default_json=it.default_json if it.HasField("default_json") else None,
            description=it.description,
            enum_json=tuple(it.enum_json),
        )
        for it in template.parameters
    ]


def _walk(node: types_pb2.FlowNode, where: str, level: int = 1) -> Iterator[tuple[str, int, types_pb2.FlowNode]]:
    """Each node with its path and level, a parent before its children."""
    yield where, level, node
    for place, child in enumerate(node.children):
        yield from _walk(child, f"{where}.{child.key or place}", level + 1)


def _faults(node: types_pb2.FlowNode, where: str, known: Collection[str]) -> Iterator[str]:
    job = node.job
    try:
        check_job(job, f"{where}.job")
    except Problem as problem:
        yield str(problem)
    for field, text in _plain_texts(job):
        if (fault := _fault(substitution.check, text, known)) is not None:
            yield f"{where}.job.{field}: {fault}"
    if (
        job.data
        and job.content_type in _JSON
        and (fault := _fault(substitution.check_json, job.data, known)) is not None
    ):
        yield f"{where}.job.data: {fault}"


def _fault(check: Callable[[Any, Any], object], text: object, known: Collection[str]) -> str | None:
    try:
        check(text, known)
    except substitution.SubstitutionError as fault:
        return str(fault)
    return None


def _plain_texts(job: types_pb2.JobSpec) -> Iterator[tuple[str, str]]:
    """The texts beside the data in which placeholders may stand."""
    yield "groupId", job.group_id
    yield "idempotencyKey", job.idempotency_key
    yield from ((f"headers.{key}", value) for key, value in sorted(job.headers.items()))
    yield from ((f"labels.{key}", value) for key, value in sorted(job.labels.items()))


def _texts(node: types_pb2.FlowNode) -> Iterator[str]:
    yield from (text for _, text in _plain_texts(node.job))
    yield node.job.data.decode(errors="replace")


def _names(text: str) -> Iterator[str]:
    try:
        yield from substitution.names(text)
    except substitution.SubstitutionError:
        # Told by `lint`.
        return


def _render_job(job: types_pb2.JobSpec, where: str, values: Mapping[str, Any]) -> None:
    field = "data"
    try:
        if job.data and job.content_type in _JSON:
            job.data = substitution.render_json(job.data, values)
        field = "groupId"
        job.group_id = substitution.render(job.group_id, values)
        field = "idempotencyKey"
        job.idempotency_key = substitution.render(job.idempotency_key, values)
        for name, texts in (("headers", job.headers), ("labels", job.labels)):
            for key in sorted(texts):
                field = f"{name}.{key}"
                texts[key] = substitution.render(texts[key], values)
    except substitution.SubstitutionError as fault:
        raise Problem(f"{where}.job.{field}: {fault}") from fault
