"""Trees and templates in files: read, checked as far as that goes without a broker, and made into messages.

A document is one of three: a FlowTemplate manifest; the same without the envelope, `name` and `description` beside what
a manifest has in `spec`; or proto JSON with a `root`, as `flow template get -o yaml` prints it. A tree to be added at
once is the same without parameters, and needs no name.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final, Literal

import msgspec
from msgspec import UNSET, UnsetType

from anvilmq.cli.input import documents
from anvilmq.cli.input.documents import (
    Entry,
    JobTemplate,
    Part,
    Problem,
    check_name,
    converted,
    from_proto_json,
    job_of,
    manifest,
)
from anvilmq_proto.v1 import flow_template_service_pb2 as pb
from anvilmq_proto.v1 import types_pb2

if TYPE_CHECKING:
    from anvilmq.cli.output.terminal import Terminal

KIND: Final = "FlowTemplate"
_POLICIES: Final = {
    "Ignore": types_pb2.CHILD_FAILURE_POLICY_IGNORE,
    "FailParent": types_pb2.CHILD_FAILURE_POLICY_FAIL_PARENT,
    "ContinueParent": types_pb2.CHILD_FAILURE_POLICY_CONTINUE_PARENT,
    "BlockParent": types_pb2.CHILD_FAILURE_POLICY_BLOCK_PARENT,
}


class Param(Part):
    """A parameter. default: any JSON; without it a run has to give it. enum: the values allowed."""

    name: str
    type: Literal["String", "Integer", "Number", "Boolean", "Object", "Array"] = "String"
    default: Any = UNSET
    enum: list[Any] | UnsetType = UNSET
    description: str = ""


class FlowNode(Part):
    """A job of the tree. name: its key. parent: the node that waits for it, None for the root alone."""

    name: str
    job: JobTemplate
    parent: str | None = None
    on_failure: Literal["Ignore", "FailParent", "ContinueParent", "BlockParent"] | None = None


class Content(Part):
    """What stands in the `spec` of a manifest: a parent before its children. deletion_policy: the operator's alone."""

    nodes: list[FlowNode]
    params: list[Param] = msgspec.field(default_factory=list)
    deletion_policy: Literal["Delete", "Retain"] = "Delete"


class Plain(Content, kw_only=True):
    """A template without an envelope."""

    name: str = ""
    description: str = ""


def read(path: str, terminal: Terminal) -> Iterator[Entry[pb.FlowTemplate]]:
    """The templates of a file, of stdin for "-". UsageProblem when it cannot be read at all."""
    return documents.read(path, terminal, definition)


def read_trees(path: str, terminal: Terminal) -> Iterator[Entry[types_pb2.FlowNode]]:
    """The trees of a file that are to be added as they are."""
    return documents.read(path, terminal, tree)


def definition(document: Any) -> pb.FlowTemplate:
    """The template that a document is. Raises Problem."""
    template = _template(document)
    check_name(template.name)
    return template


def tree(document: Any) -> types_pb2.FlowNode:
    """The tree that a document is. Raises Problem."""
    template = _template(document)
    if template.parameters:
        raise Problem("params: a tree that is added at once has none; apply it as a template, and run that")
    return template.root


def _template(document: Any) -> pb.FlowTemplate:
    if not isinstance(document, dict):
        raise Problem("is no mapping; write name, params and nodes, or a FlowTemplate manifest")
    if "kind" in document or "apiVersion" in document:
        name, content = manifest(document, KIND, Content)
        return _made(name, "", content)
    if "root" in document:
        return from_proto_json(document, pb.FlowTemplate(), ("name", "description", "parameters", "root"))
    plain = converted(document, Plain)
    return _made(plain.name, plain.description, plain)


def _made(name: str, description: str, content: Content) -> pb.FlowTemplate:
    return pb.FlowTemplate(
        name=name,
        description=description,
        parameters=[_parameter(it) for it in content.params],
        root=_root(content.nodes),
    )


def _parameter(it: Param) -> pb.FlowParameter:
    message = pb.FlowParameter(
        name=it.name,
        type=f"PARAMETER_TYPE_{it.type.upper()}",
        description=it.description,
        enum_json=[] if it.enum is UNSET else [_json(value) for value in it.enum],
    )
    if it.default is not UNSET:
        message.default_json = _json(it.default)
    return message


def _root(nodes: list[FlowNode]) -> types_pb2.FlowNode:
    """The tree of a flat list. Filled from the end, since a message is copied when it is put into another."""
    if not nodes:
        raise Problem("nodes: is empty; the first node is the root")
    made: dict[str, types_pb2.FlowNode] = {}
    for place, node in enumerate(nodes):
        where = f"nodes[{place}]"
        if node.name in made:
            raise Problem(f"{where}.name: {node.name!r} is there twice")
        if (node.parent is None) != (place == 0):
            raise Problem(
                f"{where}.parent: {'the first node is the root: it has none' if place == 0 else 'is missing'}"
            )
        if node.parent is None and node.on_failure is not None:
            raise Problem(f"{where}.onFailure: speaks to the parent, and the root has none")
        if node.parent is not None and node.parent not in made:
            raise Problem(
                f"{where}.parent: {node.parent!r} does not stand before it; a parent stands before its children"
            )
        made[node.name] = types_pb2.FlowNode(
            job=job_of(node.job, f"{where}.job"),
            # The root has no siblings to be told from.
            key=node.name if place else "",
            on_failure=_POLICIES[node.on_failure] if node.on_failure is not None else None,
        )
    below: dict[str, list[types_pb2.FlowNode]] = {}
    for node in reversed(nodes):
        message = made[node.name]
        message.children.extend(reversed(below.get(node.name, [])))
        if node.parent is not None:
            below.setdefault(node.parent, []).append(message)
    return made[nodes[0].name]


def _json(value: Any) -> str:
    return msgspec.json.encode(value).decode()
