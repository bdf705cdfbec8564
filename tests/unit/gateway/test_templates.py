"""FlowTemplateService at the border."""

from typing import Any

import pytest

from anvilmq_broker.domain import commands
from anvilmq_broker.domain.flows.parameters import Parameter
from anvilmq_proto.v1 import flow_template_service_pb2 as pb
from anvilmq_proto.v1 import system_service_pb2, types_pb2
from tests.support.rules import rule
from tests.unit.gateway.bundle import JOB_ID, Bundle, spec, template
from tests.unit.gateway.definitions_made import OWNER, OWNER_MESSAGE

UPSERT = "FlowTemplateService/UpsertFlowTemplate"
RUN = "FlowTemplateService/RunFlowTemplate"


def tree(**fields: Any) -> types_pb2.FlowNode:
    """A root with one child, with these fields of its job."""
    child = types_pb2.FlowNode(key="a", job=spec(**fields), on_failure="CHILD_FAILURE_POLICY_FAIL_PARENT")
    return types_pb2.FlowNode(job=spec(), children=[child])


def upsert(**fields: Any) -> pb.UpsertFlowTemplateRequest:
    """An upsert of `report`."""
    return pb.UpsertFlowTemplateRequest(template=pb.FlowTemplate(**{"name": "report", "root": tree(), **fields}))


@rule("5.9")
async def test_a_template_is_handed_on_with_its_parameters_and_owner() -> None:
    bundle = Bundle()
    declared = pb.FlowParameter(name="day", type=pb.PARAMETER_TYPE_STRING, default_json='"mon"', enum_json=['"mon"'])
    request = upsert(parameters=[declared], description="d", owner=OWNER_MESSAGE)
    request.dry_run = request.adopt = True
    answer = await bundle.call(UPSERT, request)
    sent = bundle.broker.one(commands.UpsertTemplate)
    assert (sent.name, sent.owner, sent.dry_run, sent.adopt) == ("report", OWNER, True, True)
    assert sent.spec.parameters == [Parameter("day", 1, '"mon"', "", ('"mon"',))]
    assert [(it.parent, it.key, it.on_failure) for it in sent.spec.nodes] == [(-1, "", 1), (0, "a", 2)]
    assert (answer.outcome, answer.template.node_count, answer.template.content_hash) == (1, 2, "hash")
    assert answer.template.root.children[0].key == "c"
    assert answer.template.root.children[0].on_failure == 2


@rule("5.9")
@pytest.mark.parametrize(
    ("fields", "reason", "field"),
    [
        ({"root": tree(priority=-1)}, "TEMPLATE_INVALID", "template.root.children[0].job.priority"),
        ({"root": tree(run_at_ms=5)}, "TEMPLATE_INVALID", "template.root.children[0].job.run_at_ms"),
        ({"root": tree(expires_at_ms=5)}, "TEMPLATE_INVALID", "template.root.children[0].job.expires_at_ms"),
        ({"parameters": [pb.FlowParameter(name="1a")]}, "TEMPLATE_INVALID", "template.parameters[0].name"),
        ({"parameters": [pb.FlowParameter()] * 65}, "BATCH_TOO_LARGE", "template.parameters"),
        ({"name": ""}, "INVALID_FIELD", "template.name"),
        ({"root": None}, "INVALID_FIELD", "template.root"),
    ],
)
async def test_what_is_wrong_in_a_template_is_told_by_its_path(fields: dict[str, Any], reason: str, field: str) -> None:
    bundle = Bundle()
    refused = await bundle.refusal(UPSERT, upsert(**fields))
    assert (refused.reason, refused.field) == (reason, field)
    assert bundle.broker.asked == []


@rule("5.9")
async def test_a_run_hands_its_parameters_on() -> None:
    bundle = Bundle()
    request = pb.RunFlowTemplateRequest(
        template="report", parameters_json='{"a":1}', run_key="k", headers={"h": "1"}, expected_spec_hash="s"
    )
    answer = await bundle.call(RUN, request)
    assert bundle.broker.one(commands.RunTemplate) == commands.RunTemplate(
        "report", '{"a":1}', "k", {"h": "1"}, False, "s"
    )
    assert (answer.flow_id, answer.existing, answer.content_hash) == (JOB_ID, False, "hash")
    assert not answer.HasField("rendered")
    nodes = [commands.NewNode(commands.NewJob("q", "n", b"1", key="k", singleton=True))]
    bundle.broker.answers[commands.RunTemplate] = commands.RanTemplate(None, "hash", nodes=nodes)
    answer = await bundle.call(RUN, pb.RunFlowTemplateRequest(template="report", dry_run=True))
    assert (answer.flow_id, answer.rendered.job.data, answer.rendered.job.idempotency_key) == ("", b"1", "k")


@rule("5.9")
@pytest.mark.parametrize(
    ("fields", "reason", "field"),
    [
        ({"parameters_json": "[]"}, "PARAMETER_INVALID", "parameters_json"),
        ({"parameters_json": "{"}, "PARAMETER_INVALID", "parameters_json"),
        ({"parameters_json": '{"a":"%s"}' % ("x" * (256 << 10))}, "PAYLOAD_TOO_LARGE", "parameters_json"),
        ({"run_key": "x" * 121}, "INVALID_FIELD", "run_key"),
        ({"headers": {"H": "1"}}, "INVALID_FIELD", "headers.H"),
        ({"template": "-"}, "INVALID_FIELD", "template"),
    ],
)
async def test_a_run_that_cannot_be_is_refused(fields: dict[str, Any], reason: str, field: str) -> None:
    bundle = Bundle()
    refused = await bundle.refusal(RUN, pb.RunFlowTemplateRequest(**{"template": "report", **fields}))
    assert (refused.reason, refused.field) == (reason, field)
    assert bundle.broker.asked == []


async def test_templates_are_read_listed_and_deleted_by_name() -> None:
    bundle = Bundle()
    found = await bundle.call("FlowTemplateService/GetFlowTemplate", pb.GetFlowTemplateRequest(name="report"))
    assert (found.template.name, len(found.template.root.children)) == ("report", 1)
    without = template(spec=commands.TemplateSpec([], [Parameter("a")]), owner=OWNER)
    bundle.broker.answers[commands.ListTemplates] = commands.TemplatePage([without], "report")
    request = pb.ListFlowTemplatesRequest(name_prefix="r", page_size=1)
    page = await bundle.call("FlowTemplateService/ListFlowTemplates", request)
    assert not page.templates[0].HasField("root")
    assert (page.templates[0].owner, page.templates[0].parameters[0].name) == (OWNER_MESSAGE, "a")
    request.page_token = page.next_page_token
    await bundle.call("FlowTemplateService/ListFlowTemplates", request)
    assert [it.after for it in bundle.broker.of(commands.ListTemplates)] == ["", "report"]
    gone = pb.DeleteFlowTemplateRequest(name="report", owner=OWNER_MESSAGE, allow_missing=True, force=True)
    assert (await bundle.call("FlowTemplateService/DeleteFlowTemplate", gone)).deleted
    assert bundle.broker.one(commands.DeleteTemplate) == commands.DeleteTemplate("report", OWNER, True, True)


async def test_the_owner_is_taken_off_a_template() -> None:
    bundle = Bundle()
    request = system_service_pb2.ReleaseDefinitionRequest(
        type=system_service_pb2.DEFINITION_TYPE_FLOW_TEMPLATE, name="report", owner=OWNER_MESSAGE
    )
    await bundle.call("SystemService/ReleaseDefinition", request)
    assert bundle.broker.one(commands.ReleaseDefinition) == commands.ReleaseDefinition("report", OWNER, 2)
