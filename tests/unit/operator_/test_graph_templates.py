"""FlowTemplates with clean-up steps, nested templates and warnings."""

import pytest

from anvilmq._transport import versions
from anvilmq_manifests import workspaces
from anvilmq_operator import conditions, model
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoResponse
from tests.unit.operator_.builders import make_run, pod
from tests.unit.operator_.harness import NAMESPACE
from tests.unit.operator_.runs import COMPLETE, RUN, make_graph, poll, resync, work

pytestmark = pytest.mark.usefixtures("admin")

JOB = {"queue": "reports", "name": "load"}
TEMPLATE = ("FlowTemplate", "import")


def graph(steps, name="import", **spec):
    template = make_graph(steps)
    return template | {"metadata": {"name": name}, "spec": template["spec"] | spec}


async def test_an_error_in_a_clean_up_step_names_its_field(harness):
    await harness.apply(
        "FlowTemplate",
        graph([{"name": "a", "job": JOB}], **{"finally": [{"name": "a", "job": JOB}]}),
    )
    assert (
        "spec.finally[0].name: in step 'a'"
        in conditions.find(harness.status(*TEMPLATE), "Ready")["message"]
    )


async def test_new_field_is_not_sent_to_a_broker_of_the_previous_release(harness, monkeypatch):
    monkeypatch.setitem(versions.NEW_FIELDS, "Step.optional", "optional")
    harness.link.responses["GetServerInfo"] = GetServerInfoResponse(version="0.11.0")
    await harness.broker_ready()
    await harness.apply("FlowTemplate", graph([{"name": "a", "job": JOB, "optional": True}]))
    ready = conditions.find(harness.status(*TEMPLATE), "Ready")
    assert ready["reason"] == "BrokerTooOld"
    assert "optional needs a broker of version 0.12 or newer" in ready["message"]
    assert "UpsertFlowTemplate" not in harness.link.calls

    await harness.apply("FlowTemplate", graph([{"name": "a", "job": JOB}]))
    assert harness.reason(*TEMPLATE) == "Applied"


async def test_a_scheduler_sends_the_history_of_its_flow(harness):
    await harness.apply("FlowTemplate", graph([{"name": "a", "job": JOB}]))
    spec = {
        "schedule": "@weekly",
        "history": {"completed": 4},
        "flow": {"templateRef": {"name": "import"}},
    }
    await harness.apply("JobScheduler", {"metadata": {"name": "weekly"}, "spec": spec})
    history = (await harness.scheduler("weekly")).spec.flow.history
    assert (history.completed, history.failed) == (4, 20)


async def test_a_template_waits_for_the_template_that_it_runs(harness, admin):
    await harness.apply(
        "FlowTemplate",
        graph([{"name": "a", "template": {"name": "inner", "params": {"n": 1}}}]),
    )
    ready = conditions.find(harness.status(*TEMPLATE), "Ready")
    assert ready["reason"] == "TemplateNotReady"
    assert ready["message"].startswith(
        "spec.steps[0].template: in step 'a', flow template 'inner' not found"
    )
    await harness.apply("FlowTemplate", graph([{"name": "b", "job": JOB}], "inner"))
    await resync(harness)
    assert harness.reason(*TEMPLATE) == "Applied"
    await harness.apply("FlowRun", make_run())
    await work(admin, COMPLETE)
    assert (await poll(harness))["status"] == "True"
    assert harness.status(*RUN)["steps"][0]["state"] == "Succeeded"


@pytest.mark.parametrize("field", ["steps[0].when", "steps[0].job"])
async def test_restart_drops_a_warning_that_only_an_earlier_operator_gave(harness, field):
    await harness.apply("FlowTemplate", graph([{"name": "a", "job": JOB}], params=[]))
    stored = harness.api.objects["FlowTemplate", NAMESPACE, TEMPLATE[1]]
    stored["status"]["warnings"] = [f"spec.{field}: is outdated"]
    harness.ctx.registry.forget(model.Key("FlowTemplate", NAMESPACE, TEMPLATE[1]))
    await harness.converge(*TEMPLATE)
    assert not harness.status(*TEMPLATE).get("warnings")


async def test_a_run_warns_of_a_condition_on_a_step_without_a_result(harness, admin):
    guarded = {
        "name": "delete",
        "job": JOB,
        "when": {"value": "$(steps.count.result)", "notIn": [0]},
    }
    await harness.apply("FlowTemplate", graph([{"name": "count", "job": JOB}, guarded]))
    await harness.apply("FlowRun", make_run())
    await poll(harness)
    assert "warnings" not in harness.status(*RUN)
    for _ in range(2):
        await work(admin, COMPLETE)
    assert (await poll(harness))["status"] == "True"
    (warning,) = harness.status(*RUN)["warnings"]
    assert "step 'count' returned no result" in warning
    assert "resultFrom" in warning


@pytest.mark.parametrize(
    ("size", "affinity", "problem"),
    [
        ("$(params.typo)", {}, "spec.workspace.size: parameter 'typo' is not declared"),
        (
            "1Gi",
            {"requiredDuringSchedulingIgnoredDuringExecution": [{}]},
            "the pod of step a: a required podAffinity",
        ),
    ],
)
async def test_an_unusable_workspace_is_rejected(harness, size, affinity, problem):
    pod = {
        "spec": {
            "containers": [{"name": "main", "image": "etl"}],
            "affinity": {"podAffinity": affinity},
        }
    }
    await harness.apply(
        "FlowTemplate",
        graph([{"name": "a", "job": {"pod": pod}}], workspace={"size": size}),
    )
    ready = conditions.find(harness.status(*TEMPLATE), "Ready")
    assert (ready["status"], ready["message"][: len(problem)]) == ("False", problem)


SIZED = {"size": "1Gi"}
LOAD = {"name": "load", "job": {"pod": pod("v1")}}


def runs(name, step="once", **fields):
    return {"name": step, "template": {"name": name}, **fields}


def loop(name):
    return runs(name, "each", forEach=[1, 2])


async def put(harness, name, *steps, **spec):
    await harness.apply(
        "FlowTemplate",
        {"metadata": {"name": name}, "spec": {"steps": list(steps), **spec}},
    )
    await harness.settle()


TEMPLATES = {
    "sized": {"workspace": SIZED},
    "other": {"workspace": SIZED},
    "private": {"workspace": SIZED | {"private": True}, "steps": [loop("sized")]},
    "sizeless": {"workspace": {}},
    "wrapper": {"steps": [runs("sized")]},
    "sharing": {"workspace": {}, "steps": [loop("sized")]},
    "recursive": {"steps": [runs("recursive")]},
}


@pytest.mark.parametrize(
    ("spec", "names"),
    [
        ({"steps": [loop("sized")]}, "sized"),
        ({"steps": [runs("sized")], "finally": [runs("other")]}, "other and sized"),
        ({"steps": [loop("wrapper")]}, "sized"),
        ({"steps": [runs("wrapper"), runs("wrapper")]}, "sized"),
        ({"steps": [loop("sharing")]}, "sharing"),
        ({"steps": [runs("sharing")]}, ""),
        (
            {
                "steps": [
                    runs("wrapper"),
                    loop("private"),
                    loop("sizeless"),
                    loop("missing"),
                    runs("recursive"),
                ]
            },
            "",
        ),
        ({"steps": [loop("sized")], "workspace": {}}, ""),
    ],
)
def test_sharing_is_reported_only_if_several_runs_ask_for_a_size_and_nothing_encloses_them(
    spec, names
):
    outlines = {name: workspaces.outline(one) for name, one in TEMPLATES.items()}
    warnings = workspaces.sharing_warnings(workspaces.outline(spec), outlines)
    assert [one.partition(" share ")[0] for one in warnings] == [
        f"workspace: several runs of {names}"
    ] * bool(names)


async def test_status_of_the_outer_template_follows_an_edit_of_the_nested_one(harness):
    await put(harness, "sales", LOAD, workspace=SIZED)
    await put(harness, "backfill", loop("sales"))
    (warning,) = harness.status("FlowTemplate", "backfill")["warnings"]
    assert "set workspace.private in the nested template" in warning
    assert "add a workspace to the outer template" in warning
    await put(harness, "sales", LOAD, workspace=SIZED | {"private": True})
    assert "warnings" not in harness.status("FlowTemplate", "backfill")


@pytest.mark.parametrize(("policy", "is_warned"), [("Replace", True), ("Forbid", False)])
async def test_scheduler_that_replaces_runs_warns_until_the_template_limits_its_claims(
    harness, policy, is_warned
):
    await put(harness, "sales", LOAD, workspace=SIZED)
    spec = {
        "schedule": "@daily",
        "concurrencyPolicy": policy,
        "flow": {"templateRef": {"name": "sales"}},
    }
    await harness.apply("JobScheduler", {"metadata": {"name": "often"}, "spec": spec})
    warnings = harness.status("JobScheduler", "often").get("warnings", [])
    assert [one.partition("; ")[2] for one in warnings] == [
        "set workspace.keepFailedSeconds in FlowTemplate sales"
    ] * is_warned
    await put(harness, "sales", LOAD, workspace=SIZED | {"keepFailedSeconds": 600})
    assert "warnings" not in harness.status("JobScheduler", "often")


async def test_progress_counts_the_steps_without_the_job_that_collects_them(harness, admin):
    await harness.apply("FlowTemplate", graph([{"name": "a", "job": JOB}]))
    await harness.apply("FlowRun", make_run())
    await poll(harness)
    assert harness.status(*RUN)["progress"] == "0/1"
    await work(admin, COMPLETE)
    await poll(harness)
    assert harness.status(*RUN)["progress"] == "1/1"
