"""Validation, authorization and templates of graphs."""

import json

import pytest

from anvilmq_proto.v1 import flow_service_pb2 as flows
from anvilmq_proto.v1 import flow_template_service_pb2 as templates
from anvilmq_proto.v1 import job_service_pb2, types_pb2
from tests.support.graphs import root, step
from tests.support.rules import rule

ADD = "FlowService/AddFlow"
UPSERT = "FlowTemplateService/UpsertFlowTemplate"
RUN = "FlowTemplateService/RunFlowTemplate"
DENSE = [step(f"s{n}", *(f"s{earlier}" for earlier in range(n))) for n in range(150)]
INVALID = [
    (
        [step("a", "c"), step("b", "a"), step("c", data="$(steps.b.result)")],
        "[0].depends_on",
        "(a -> c -> b -> a)",
    ),
    ([step("a", "a")], "[0].depends_on", "(a -> a)"),
    (
        [step("check"), step("b", "chek")],
        "[1].depends_on",
        "in step 'b', there is no step named 'chek'; did you mean",
    ),
    ([step("a", data=["$(steps.x.result)"])], "[0].job.data", "there is no step named 'x'"),
    ([step("a"), step("b", data="$(steps.a.output)")], "[1].job.data", "is not a valid reference"),
    (
        [step("a"), step("b", data="$(steps.a.result" + ".x" * 11 + ")")],
        "[1].job.data",
        "the limit is 10",
    ),
    (
        [step("a"), step("b", data="$(steps.a.result.\0)")],
        "[1].job.data",
        "is not a valid reference",
    ),
    (
        [step("a", data="$(item)")],
        "[0].job.data",
        "'$(item)' is available only in the data of a step that loops",
    ),
    ([step("a", for_each="$(item)")], "[0].for_each_json", "'$(item)' is available only"),
    ([step("a", for_each="text")], "[0].for_each_json", "must be an array"),
    (
        [step("a", for_each=[], job={"idempotency_key": "k"})],
        "[0].job.idempotency_key",
        "all items",
    ),
    ([step("a", parallelism=2)], "[0].parallelism", "does not loop over items"),
    ([step("a", data="$(oops)")], "[0].job.data", "unknown placeholder '$(oops)'"),
    ([step("a", job={"data": b"{"})], "[0].job.data", "is not valid JSON"),
    ([step("a", job={"priority": -1})], "[0].job.priority", "must be between"),
    ([step("a.b")], "[0].name", "without dots"),
    ([step("a"), step("a")], "[1].name", "must be unique"),
    ([step("a", run_if="failed")], "[0].run_if", "would never run"),
    ([step("a", when=(1, [{}]))], "[0].when.in_json", "a string, a number, a boolean or null"),
    ([step("a", when=(1, []))], "[0].when", "must list either"),
    ([types_pb2.Step(name="a")], "[0].job", "exactly one of a job, a template and a signal"),
    ([step("a", signal=0)], "", "at least one step with a job"),
    ([], "", "at least one step with a job"),
    (DENSE, "", "at most 10000 dependencies"),
    (
        [step("a"), step("b", data=[f"$(steps.a.result.{n})" for n in range(10_001)])],
        "[1].job.data",
        "10000 references",
    ),
]


@rule("9.1")
@pytest.mark.parametrize(("steps", "field", "problem"), INVALID, ids=range(len(INVALID)))
async def test_an_invalid_graph_is_rejected_as_a_flow_and_as_a_template(
    harness, steps, field, problem
):
    template = templates.FlowTemplate(name="t", root=root(*steps))
    added = await harness.rejection(ADD, flows.AddFlowRequest(root=root(*steps)))
    stored = await harness.rejection(UPSERT, templates.UpsertFlowTemplateRequest(template=template))
    assert (added.reason, stored.reason) == ("INVALID_FIELD", "TEMPLATE_INVALID")
    assert added.field == stored.field.removeprefix("template.") == f"root.graph.steps{field}"
    assert problem in added.message
    assert problem in stored.message
    assert harness.store.export()["jobs"] == harness.store.export()["templates"] == []


@rule("9.1")
async def test_a_graph_must_be_a_whole_flow_within_the_node_limit(harness):
    job = {"queue": "q", "name": "n"}
    nested = types_pb2.FlowNode(job=job, children=[root(step("a"))])
    assert (
        await harness.rejection(ADD, flows.AddFlowRequest(root=nested))
    ).field == "root.children[0].graph"
    mixed = types_pb2.FlowNode(job=job, graph=root(step("a")).graph)
    assert (await harness.rejection(ADD, flows.AddFlowRequest(root=mixed))).field == "root.graph"
    large = root(*(step(f"s{n}") for n in range(1_001)))
    assert (
        await harness.rejection(ADD, flows.AddFlowRequest(root=large))
    ).reason == "FLOW_TOO_LARGE"


async def test_a_repeated_graph_is_recognized_by_its_key(harness):
    def request(data):
        return flows.AddFlowRequest(root=root(step("a", data=data), idempotency_key="k"))

    added = await harness.call(ADD, request(1))
    assert [child.key for child in added.root.children] == ["a"]
    assert (await harness.rejection(ADD, request(1))).metadata["same_request"] == "true"
    assert (await harness.rejection(ADD, request(2))).metadata.get("same_request") != "true"


@rule("9.5")
@pytest.mark.parametrize("padding", ["", "x" * 20_000], ids=["small", "large"])
async def test_parameters_are_substituted_but_never_scanned_for_references(harness, padding):
    data = {
        "text": "$(params.text)",
        "joined": "$(params.dollar)(item)",
        "item": "$(item)",
        "padding": padding,
    }
    graph = root(
        step("each", data=data, for_each=["$(run.id)"], when=("$(params.dollar)", ["$"])),
        step("approve", "each", signal=5, optional=True, run_if="finished"),
    )
    template = templates.FlowTemplate(
        name="t", root=graph, parameters=[{"name": "text"}, {"name": "dollar"}]
    )
    stored = await harness.call(UPSERT, templates.UpsertFlowTemplateRequest(template=template))
    repeated = await harness.call(
        UPSERT, templates.UpsertFlowTemplateRequest(template=stored.template)
    )
    assert repeated.outcome == types_pb2.UPSERT_OUTCOME_UNCHANGED

    run = templates.RunFlowTemplateRequest(
        template="t", parameters_json='{"text": "$(steps.x.result)", "dollar": "$"}'
    )
    flow_id = (await harness.call(RUN, run)).flow_id
    tree = (await harness.call("FlowService/GetFlow", flows.GetFlowRequest(job_id=flow_id))).root
    each, approve = tree.children
    assert (tree.step.kind, tree.job.jobless, each.step.conditional) == (
        flows.STEP_KIND_ROOT,
        True,
        True,
    )
    assert (approve.step.depends_on, approve.step.signal_timeout_ms) == (["each"], 5)
    item = await harness.call(
        "JobService/GetJob", job_service_pb2.GetJobRequest(job_id=each.children[0].job.job_id)
    )
    expected = {
        "text": "$(steps.x.result)",
        "joined": "$(item)",
        "item": flow_id,
        "padding": padding,
    }
    assert json.loads(item.job.data) == expected

    run.dry_run = True
    assert (
        json.loads((await harness.call(RUN, run)).rendered.graph.steps[0].job.data)["item"]
        == "$(item)"
    )


@pytest.mark.parametrize(
    "job",
    [
        {"group_id": "$(item)"},
        {"labels": {"a": "x-$(steps.loop.result)"}},
        {"headers": {"a": "$(item.id)"}},
    ],
)
async def test_reference_outside_the_data_of_a_step_is_rejected(harness, job):
    error = await harness.rejection(
        ADD, flows.AddFlowRequest(root=root(step("loop", for_each=[1], job=job)))
    )
    assert error.field.startswith(f"root.graph.steps[0].job.{next(iter(job))}")
    text = {"group_id": "$(price", "labels": {"a": "$(b)"}}
    await harness.call(ADD, flows.AddFlowRequest(root=root(step("loop", for_each=[1], job=text))))
