"""Parameters of a template as they are typed, and the tree that they make, printed."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

from anvilmq import _words
from anvilmq.cli.exits import UsageProblem
from anvilmq.cli.input import values
from anvilmq.cli.output import flow_views
from anvilmq.cli.output.printer import as_json
from anvilmq_proto.v1 import flow_template_service_pb2 as pb

if TYPE_CHECKING:
    from collections.abc import Iterable

    from anvilmq.admin import Admin
    from anvilmq.cli.context import Cli
    from anvilmq_proto.v1.types_pb2 import FlowNode


async def for_run(cli: Cli, admin: Admin, template: str, pairs: list[str] | None, whole: str | None) -> str:
    """The parameters as JSON. Pairs are read by the types that the template declares, so it is asked for then."""
    declared: Iterable[pb.FlowParameter] = ()
    if pairs:
        found = (await admin.get_flow_template(pb.GetFlowTemplateRequest(name=template))).template
        declared = found.parameters
    return as_text(cli, declared, pairs, whole)


def as_text(cli: Cli, declared: Iterable[pb.FlowParameter], pairs: list[str] | None, whole: str | None) -> str:
    """The parameters as JSON; a pair goes before what --params says. UsageProblem names what cannot be."""
    given: dict[str, Any] = {}
    if whole is not None:
        data = values.json_text("--params", whole, cli.terminal)
        given = json.loads(data)
        if not isinstance(given, dict):
            raise UsageProblem("--params", 'is no JSON object; write {"day": "2026-11-30"}')
        if not pairs:
            # As it was written: a large number keeps its digits.
            return data.decode()
    types = {it.name: it.type for it in declared}
    for name, text in values.pairs("--param", pairs).items():
        given[name] = _value(name, text, types.get(name, pb.PARAMETER_TYPE_STRING))
    return json.dumps(given, ensure_ascii=False)


def print_tree(cli: Cli, root: FlowNode) -> None:
    """A rendered tree: drawn with the data of each job for people, whole for programs."""
    if not cli.printer.form.is_for_people:
        cli.printer.value({"root": as_json(root)})
        return
    for line in flow_views.tree_lines(root):
        cli.terminal.out(line)
    for node in _walk(root):
        data = node.job.data.decode(errors="replace")
        cli.terminal.out(f"{node.key or 'root'}: {data}" if data else f"{node.key or 'root'}: no data")


def _walk(node: FlowNode) -> Iterable[FlowNode]:
    yield node
    for child in node.children:
        yield from _walk(child)


def _value(name: str, text: str, type_: int) -> Any:
    if type_ in {pb.PARAMETER_TYPE_UNSPECIFIED, pb.PARAMETER_TYPE_STRING}:
        return text
    try:
        return json.loads(text)
    except ValueError:
        kind = _words.shown(pb.ParameterType, type_)
        raise UsageProblem("--param", f"{name} is of type {kind}, and {text!r} is no JSON") from None
