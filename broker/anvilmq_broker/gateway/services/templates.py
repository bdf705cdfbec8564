"""FlowTemplateService handlers. The caller must be authorized for all of a template's queues."""

from anvilmq_broker.domain.flows import graph
from anvilmq_broker.domain.messages.templates import (
    DeletedTemplate,
    DeleteTemplate,
    GetTemplate,
    ListTemplates,
    RanTemplate,
    RunTemplate,
    TemplateFound,
    TemplatePage,
    UpsertedTemplate,
    UpsertTemplate,
)
from anvilmq_broker.gateway import limits, validate
from anvilmq_broker.gateway.context import Call, Context
from anvilmq_broker.gateway.convert.common import format_job_id, proto_enum
from anvilmq_broker.gateway.convert.confirmations import parse_confirmation
from anvilmq_broker.gateway.convert.graphs import parse_parameters
from anvilmq_broker.gateway.convert.owners import parse_owner
from anvilmq_broker.gateway.convert.run_times import parse_run_time, parse_time_zone
from anvilmq_broker.gateway.convert.templates import (
    MAX_VERSION_BYTES,
    parse_template,
    template_message,
    template_tree_message,
)
from anvilmq_broker.gateway.errors import required
from anvilmq_broker.gateway.services.flows import parser_for
from anvilmq_proto.v1 import flow_template_service_pb2 as pb


async def upsert_flow_template(
    context: Context, call: Call, request: pb.UpsertFlowTemplateRequest
) -> pb.UpsertFlowTemplateResponse:
    """Create or update a template. Sending the same content again changes nothing."""
    if not request.HasField("template"):
        raise required("template")
    template = request.template
    spec = parse_template(parser_for(context, call), template)
    owner = parse_owner(template.owner, "template.owner") if template.HasField("owner") else None
    command = UpsertTemplate(
        template.name, spec, owner, request.dry_run, request.adopt, call.allowed
    )
    result = await context.submit(command, UpsertedTemplate, call.source)
    return pb.UpsertFlowTemplateResponse(
        template=template_message(result.template), outcome=proto_enum(result.outcome)
    )


async def get_flow_template(
    context: Context, call: Call, request: pb.GetFlowTemplateRequest
) -> pb.GetFlowTemplateResponse:
    """Return a template by name."""
    query = GetTemplate(validate.queue(request.name, "name"), call.allowed)
    result = await context.query(query, TemplateFound)
    return pb.GetFlowTemplateResponse(
        template=template_message(result.template), queues=result.queues
    )


async def list_flow_templates(
    context: Context, call: Call, request: pb.ListFlowTemplatesRequest
) -> pb.ListFlowTemplatesResponse:
    """Return a page of templates, ordered by name and without their nodes."""
    query = ListTemplates(
        validate.plain_text(request.name_prefix, "name_prefix", limits.MAX_NAME_BYTES),
        validate.page_size(request.page_size),
        context.pages.position(request, str) or "",
        call.allowed,
    )
    page = await context.query(query, TemplatePage)
    return pb.ListFlowTemplatesResponse(
        templates=[template_message(record) for record in page.templates],
        next_page_token=context.pages.token(request, page.next or None),
    )


async def delete_flow_template(
    context: Context, call: Call, request: pb.DeleteFlowTemplateRequest
) -> pb.DeleteFlowTemplateResponse:
    """Delete a template. Flows that were created from it are not affected."""
    name = validate.queue(request.name, "name")
    owner = parse_owner(request.owner, "owner") if request.HasField("owner") else None
    command = DeleteTemplate(name, owner, request.allow_missing, request.force, call.allowed)
    result = await context.submit(command, DeletedTemplate)
    return pb.DeleteFlowTemplateResponse(deleted=result.deleted)


async def run_flow_template(
    context: Context, call: Call, request: pb.RunFlowTemplateRequest
) -> pb.RunFlowTemplateResponse:
    """Start a run of a template. A dry run returns the rendered flow instead of adding it."""
    name = validate.queue(request.template, "template")
    repeats = None
    if request.repeats_flow_id:
        repeats = validate.job_id(request.repeats_flow_id, "repeats_flow_id")
    command = RunTemplate(
        name,
        parse_parameters(request.parameters_json, "parameters_json"),
        validate.plain_text(request.run_key, "run_key", limits.MAX_RUN_KEY_BYTES),
        validate.headers(request.headers) or None,
        request.dry_run,
        validate.plain_text(
            request.expected_spec_hash, "expected_spec_hash", limits.MAX_NAME_BYTES
        ),
        call.allowed,
        validate.plain_text(request.version, "version", MAX_VERSION_BYTES),
        request.reported_by_caller,
        parse_run_time(request.run_time_ms),
        parse_time_zone(request.time_zone),
        repeats,
        confirmed=parse_confirmation(request),
    )
    result = await context.submit(command, RanTemplate, call.source)
    response = pb.RunFlowTemplateResponse(
        flow_id=format_job_id(result.flow),
        existing=result.existing,
        content_hash=result.content_hash,
        warnings=result.warnings,
    )
    if result.nodes:
        response.rendered.CopyFrom(
            template_tree_message([graph.to_source(node) for node in result.nodes])
        )
    return response
