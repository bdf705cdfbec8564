"""FlowTemplateService requests, responses and validation."""

from typing import Any

import pytest

from anvilmq_broker.domain.flows.parameters import Parameter
from anvilmq_broker.domain.messages.templates import DeleteTemplate, UpsertTemplate
from anvilmq_proto.v1 import flow_template_service_pb2 as pb
from anvilmq_proto.v1 import types_pb2
from tests.support.rules import rule
from tests.unit.gateway.samples import JOB_ID, OWNER, OWNER_MESSAGE, spec

UPSERT = "FlowTemplateService/UpsertFlowTemplate"
RUN = "FlowTemplateService/RunFlowTemplate"


def tree(**fields: Any) -> types_pb2.FlowNode:
    """Build a root with one child. The keyword arguments are fields of the child's job."""
    child = types_pb2.FlowNode(
        key="a", job=spec(**fields), on_failure="CHILD_FAILURE_POLICY_FAIL_PARENT"
    )
    return types_pb2.FlowNode(job=spec(), children=[child])


def upsert(**fields: Any) -> pb.UpsertFlowTemplateRequest:
    """Build an UpsertFlowTemplate request. The template is named `report` by default."""
    return pb.UpsertFlowTemplateRequest(
        template=pb.FlowTemplate(**{"name": "report", "root": tree(), **fields})
    )


@rule("5.9")
async def test_upsert_forwards_nodes_parameters_and_owner(harness) -> None:
    declared = pb.FlowParameter(
        name="day", type=pb.PARAMETER_TYPE_STRING, default_json='"mon"', enum_json=['"mon"']
    )
    request = upsert(parameters=[declared], description="d", owner=OWNER_MESSAGE)
    request.dry_run = request.adopt = True
    response = await harness.call(UPSERT, request)
    sent = harness.link.one(UpsertTemplate)
    assert (sent.name, sent.owner, sent.dry_run, sent.adopt) == ("report", OWNER, True, True)
    assert sent.spec.parameters == [Parameter("day", 1, '"mon"', "", ('"mon"',))]
    assert [(item.parent, item.key, item.on_failure) for item in sent.spec.nodes] == [
        (-1, "", 1),
        (0, "a", 2),
    ]
    assert (
        response.outcome,
        response.template.node_count,
        bool(response.template.content_hash),
    ) == (1, 2, True)
    assert response.template.root.children[0].key == "a"
    assert response.template.root.children[0].on_failure == 2


@rule("5.9")
@pytest.mark.parametrize(
    ("fields", "reason", "field"),
    [
        ({"root": tree(priority=-1)}, "TEMPLATE_INVALID", "template.root.children[0].job.priority"),
        (
            {"root": tree(run_at_ms=5)},
            "TEMPLATE_INVALID",
            "template.root.children[0].job.run_at_ms",
        ),
        (
            {"root": tree(expires_at_ms=5)},
            "TEMPLATE_INVALID",
            "template.root.children[0].job.expires_at_ms",
        ),
        (
            {"parameters": [pb.FlowParameter(name="1a")]},
            "TEMPLATE_INVALID",
            "template.parameters[0].name",
        ),
        ({"parameters": [pb.FlowParameter()] * 65}, "BATCH_TOO_LARGE", "template.parameters"),
        ({"name": ""}, "INVALID_FIELD", "template.name"),
        ({"root": None}, "INVALID_FIELD", "template.root"),
    ],
)
async def test_invalid_template_error_has_full_path(
    harness, fields: dict[str, Any], reason: str, field: str
) -> None:
    error = await harness.rejection(UPSERT, upsert(**fields))
    assert (error.reason, error.field) == (reason, field)
    assert harness.link.sent == []


@rule("5.9")
async def test_run_applies_parameters_and_options(harness) -> None:
    root = tree(data=b"1", idempotency_key="$(params.a)")
    stored = (
        await harness.call(
            UPSERT, upsert(root=root, parameters=[{"name": "a"}], owner=OWNER_MESSAGE)
        )
    ).template
    fields = {"template": "report", "parameters_json": '{"a":"k"}'}

    response = await harness.call(RUN, **fields, dry_run=True)
    job = response.rendered.children[0].job
    assert (response.flow_id, job.data, job.idempotency_key) == ("", b"1", "k")
    assert (
        await harness.rejection(RUN, **fields, expected_spec_hash="other")
    ).reason == "REVISION_MISMATCH"
    for existing in (False, True):
        response = await harness.call(
            RUN, **fields, run_key="r", headers={"h": "1"}, expected_spec_hash=OWNER.spec_hash
        )
        assert response == pb.RunFlowTemplateResponse(
            flow_id=JOB_ID, existing=existing, content_hash=stored.content_hash
        )
    assert (await harness.job(JOB_ID)).headers["h"] == "1"


@rule("5.9")
@pytest.mark.parametrize(
    ("fields", "reason", "field"),
    [
        ({"parameters_json": "[]"}, "PARAMETER_INVALID", "parameters_json"),
        ({"parameters_json": "{"}, "PARAMETER_INVALID", "parameters_json"),
        (
            {"parameters_json": '{"a":"%s"}' % ("x" * (256 << 10))},
            "PAYLOAD_TOO_LARGE",
            "parameters_json",
        ),
        ({"run_key": "x" * 121}, "INVALID_FIELD", "run_key"),
        ({"headers": {"H": "1"}}, "INVALID_FIELD", "headers.H"),
        ({"template": "-"}, "INVALID_FIELD", "template"),
    ],
)
async def test_invalid_run_request_is_rejected(
    harness, fields: dict[str, Any], reason: str, field: str
) -> None:
    error = await harness.rejection(
        RUN, pb.RunFlowTemplateRequest(**{"template": "report", **fields})
    )
    assert (error.reason, error.field) == (reason, field)
    assert harness.link.sent == []


async def test_get_list_and_delete_templates(harness) -> None:
    for name in ("other", "report", "review"):
        await harness.call(
            UPSERT, upsert(name=name, parameters=[{"name": "a"}], owner=OWNER_MESSAGE)
        )
    stored = (await harness.call("GetFlowTemplate", name="report")).template
    assert (stored.name, len(stored.root.children)) == ("report", 1)

    first, second = (
        item
        for page in await harness.pages("ListFlowTemplates", name_prefix="r")
        for item in page.templates
    )
    assert (first.name, second.name) == ("report", "review")
    assert (first.HasField("root"), first.owner, first.parameters[0].name) == (
        False,
        OWNER_MESSAGE,
        "a",
    )

    response = await harness.call(
        "DeleteFlowTemplate", name="report", owner=OWNER_MESSAGE, allow_missing=True, force=True
    )
    assert response.deleted
    assert harness.link.one(DeleteTemplate) == DeleteTemplate("report", OWNER, True, True)


async def test_release_removes_template_owner(harness) -> None:
    await harness.call(UPSERT, upsert(owner=OWNER_MESSAGE))
    await harness.call(
        "ReleaseDefinition",
        type="DEFINITION_TYPE_FLOW_TEMPLATE",
        name="report",
        owner=OWNER_MESSAGE,
    )
    assert not (await harness.call("GetFlowTemplate", name="report")).template.HasField("owner")
