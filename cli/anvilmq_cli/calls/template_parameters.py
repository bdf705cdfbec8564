"""Parses template parameters from the command line, by the types that the template declares."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

from anvilmq.rpc import proto_values
from anvilmq_cli.exits import UsageError
from anvilmq_cli.input import values
from anvilmq_proto.v1 import flow_template_service_pb2 as pb

if TYPE_CHECKING:
    from collections.abc import Iterable

    from anvilmq.admin import Admin
    from anvilmq_cli.context import Cli


async def for_run(
    cli: Cli, admin: Admin, template: str, pairs: list[str] | None, params_json: str | None
) -> str:
    """Return the parameters as JSON, fetching the template if its parameter types are needed to
    parse --param.
    """
    declared: Iterable[pb.FlowParameter] = ()
    if pairs:
        stored = (await admin.get_flow_template(pb.GetFlowTemplateRequest(name=template))).template
        declared = stored.parameters
    return as_text(cli, declared, pairs, params_json)


def as_text(
    cli: Cli, declared: Iterable[pb.FlowParameter], pairs: list[str] | None, params_json: str | None
) -> str:
    """Combine --params and --param into one JSON object. Values from --param take precedence."""
    parameters: dict[str, Any] = {}
    if params_json is not None:
        data = values.json_text("--params", params_json, cli.terminal)
        parameters = json.loads(data)
        if not isinstance(parameters, dict):
            raise UsageError("--params", 'must be a JSON object, such as {"day": "2026-11-30"}')
        if not pairs:
            # Pass the text through unchanged to preserve number precision.
            return data.decode()
    types = {parameter.name: parameter.type for parameter in declared}
    for name, text in values.pairs("--param", pairs).items():
        parameters[name] = _value(name, text, types.get(name, pb.PARAMETER_TYPE_STRING))
    return json.dumps(parameters, ensure_ascii=False)


def _value(name: str, text: str, type_: int) -> Any:
    if type_ in {pb.PARAMETER_TYPE_UNSPECIFIED, pb.PARAMETER_TYPE_STRING}:
        return text
    try:
        return json.loads(text)
    except ValueError:
        kind = proto_values.enum_label(pb.ParameterType, type_)
        raise UsageError("--param", f"{name} must be a JSON {kind}, got {text!r}") from None
