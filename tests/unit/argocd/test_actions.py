"""Run the Argo CD resource actions in Lua 5.1, with the few libraries that Argo CD provides."""

from pathlib import Path

import pytest
import yaml
from lupa import lua51

DIRECTORY = (
    Path(__file__).resolve().parents[3]
    / "deploy"
    / "argocd"
    / "resource_customizations"
    / "anvilmq.io"
)
TRIGGER = "anvilmq.io/trigger"


def execute(resource, action=None):
    scripts = yaml.safe_load((DIRECTORY / resource["kind"] / "actions.yaml").read_text())
    by_name = {None: scripts["discovery.lua"]} | {
        item["name"]: item["action.lua"] for item in scripts["definitions"]
    }
    lua = lua51.LuaRuntime(register_eval=False, register_builtins=False)
    lua.globals()["obj"] = lua.table_from(resource, recursive=True)
    for name in ("os", "io", "string", "math", "debug"):
        lua.globals()[name] = None
    return lua.execute(by_name[action])


def enabled(resource):
    return {name for name, action in execute(resource).items() if not action["disabled"]}


def scheduler(annotation=None, trigger=None, **spec):
    metadata = {"uid": "ab-1", "resourceVersion": "9"} | (
        {"annotations": {TRIGGER: annotation}} if annotation else {}
    )
    return {
        "kind": "JobScheduler",
        "metadata": metadata,
        "spec": spec,
        "status": {"trigger": trigger},
    }


def test_scheduler_can_be_suspended_or_resumed():
    assert (enabled(scheduler()), enabled(scheduler(suspend=True))) == (
        {"run", "suspend"},
        {"run", "resume"},
    )
    assert [
        execute(scheduler(), action)["spec"]["suspend"] for action in ("suspend", "resume")
    ] == [True, False]


@pytest.mark.parametrize(
    "previous",
    [
        (),
        ("aa-0/5",),
        ("ab-2/5",),
        ("ab-1/5", {"id": "5", "jobId": "j"}),
        ("ab-1/5", {"id": "5", "message": "failed"}),
    ],
)
def test_run_requests_one_run_of_this_scheduler(previous):
    assert execute(scheduler(*previous), "run")["metadata"]["annotations"][TRIGGER] == "ab-1/9"


@pytest.mark.parametrize("trigger", [None, {"id": "4", "jobId": "j"}, {"id": "5"}])
def test_run_does_not_replace_a_pending_request(trigger):
    with pytest.raises(lua51.LuaError, match="the previous request has not started yet"):
        execute(scheduler("ab-1/5", trigger), "run")


def test_template_without_required_parameters_runs_at_its_version():
    metadata = {"name": "etl", "namespace": "shop", "uid": "ab-1"}
    template = {
        "kind": "FlowTemplate",
        "metadata": metadata,
        "spec": {"version": "2", "params": [{"default": False}]},
    }
    assert (enabled(template), enabled(template | {"spec": {"params": [{"name": "day"}]}})) == (
        {"run"},
        set(),
    )
    (change,) = execute(template, "run").values()
    assert (change["operation"], change["resource"]["kind"]) == ("create", "FlowRun")
    assert dict(change["resource"]["spec"]["templateRef"]) == {"name": "etl", "version": "2"}
    assert change["resource"]["spec"]["ttlSecondsAfterFinished"] == 604_800
    assert [
        owner["uid"] for owner in change["resource"]["metadata"]["ownerReferences"].values()
    ] == ["ab-1"]
