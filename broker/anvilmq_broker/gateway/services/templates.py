"""FlowTemplateService: stored trees (semantics 5.9). A call reaches a template by the queues of all its nodes."""

from __future__ import annotations

from typing import Final

from anvilmq_broker.domain import commands
from anvilmq_broker.gateway import limits, validate
from anvilmq_broker.gateway.context import Call, Context
from anvilmq_broker.gateway.convert.common import format_job_id, proto_enum
from anvilmq_broker.gateway.convert.owners import parse_owner
from anvilmq_broker.gateway.convert.templates import (
    parse_parameters,
    parse_template,
    template_message,
    template_tree_message,
)
from anvilmq_broker.gateway.errors import Rejected, required
from anvilmq_proto.v1 import flow_template_service_pb2 as pb

_NOT_FOUND: Final = "TEMPLATE_NOT_FOUND"


async def upsert_flow_template(
    context: Context, call: Call, request: pb.UpsertFlowTemplateRequest
) -> pb.UpsertFlowTemplateResponse:
    """Make or change a template, idempotent by content."""
    if not request.HasField("template"):
        raise required("template")
    wanted = request.template
    name = validate.queue(wanted.name, "template.name")
    spec = parse_template(context, call, wanted)
    owner = parse_owner(wanted.owner, "template.owner") if wanted.HasField("owner") else None
    await reach(context, call, name, missing_is_fine=True)
    command = commands.UpsertTemplate(name, spec, owner, request.dry_run, request.adopt)
    done = await context.submit(command, commands.UpsertedTemplate)
    return pb.UpsertFlowTemplateResponse(template=template_message(done.template), outcome=proto_enum(done.outcome))


async def get_flow_template(
    context: Context, call: Call, request: pb.GetFlowTemplateRequest
) -> pb.GetFlowTemplateResponse:
    """One template by its name."""
    record = await _find(context, call, validate.queue(request.name, "name"))
    return pb.GetFlowTemplateResponse(template=template_message(record))


async def list_flow_templates(
    context: Context, call: Call, request: pb.ListFlowTemplatesRequest
) -> pb.ListFlowTemplatesResponse:
    """One page of templates by name, without their trees."""
    query = commands.ListTemplates(
        validate.plain_text(request.name_prefix, "name_prefix", limits.MAX_NAME_BYTES),
        validate.page_size(request.page_size),
        context.pages.position(request, str) or "",
        call.caller.patterns(call.scopes),
    )
    page = await context.query(query, commands.TemplatePage)
    return pb.ListFlowTemplatesResponse(
        templates=[template_message(record) for record in page.templates],
        next_page_token=context.pages.token(request, page.next or None),
    )


async def delete_flow_template(
    context: Context, call: Call, request: pb.DeleteFlowTemplateRequest
) -> pb.DeleteFlowTemplateResponse:
    """Delete a template; its flows go on."""
    name = validate.queue(request.name, "name")
    owner = parse_owner(request.owner, "owner") if request.HasField("owner") else None
    await reach(context, call, name, missing_is_fine=True)
    command = commands.DeleteTemplate(name, owner, request.allow_missing, request.force)
    done = await context.submit(command, commands.DeletedTemplate)
    return pb.DeleteFlowTemplateResponse(deleted=done.deleted)


async def run_flow_template(
    context: Context, call: Call, request: pb.RunFlowTemplateRequest
) -> pb.RunFlowTemplateResponse:
    """Render a template and add its flow."""
    name = validate.queue(request.template, "template")
    command = commands.RunTemplate(
        name,
        parse_parameters(request.parameters_json, "parameters_json"),
        validate.plain_text(request.run_key, "run_key", limits.MAX_RUN_KEY_BYTES),
        validate.headers(request.headers) or None,
        request.dry_run,
        validate.plain_text(request.expected_spec_hash, "expected_spec_hash", limits.MAX_NAME_BYTES),
    )
    await reach(context, call, name, missing_is_fine=bool(request.run_key))
    done = await context.submit(command, commands.RanTemplate)
    response = pb.RunFlowTemplateResponse(
        flow_id=format_job_id(done.flow), existing=done.existing, content_hash=done.content_hash
    )
    if done.nodes:
        response.rendered.CopyFrom(template_tree_message(done.nodes))
    return response


async def reach(context: Context, call: Call, name: str, *, missing_is_fine: bool = False) -> None:
    """The caller's scopes must reach every queue of the template that is there under this name. It is looked up only if
    they do not reach every queue."""
    if call.caller.patterns(call.scopes) is None:
        return
    try:
        await _find(context, call, name)
    except Rejected as error:
        if error.refused.reason != _NOT_FOUND or not missing_is_fine:
            raise


async def _find(context: Context, call: Call, name: str) -> commands.TemplateRecord:
    record = (await context.query(commands.GetTemplate(name), commands.TemplateFound)).template
    for node in record.spec.nodes:
        call.caller.require(call.scopes, node.job.queue)
    return record
