"""A run can keep the templates that it started with."""

import pytest

from anvilmq_broker.domain.state import State
from tests.support.bundles import QUEUE
from tests.support.graphs import root, step
from tests.support.rules import rule


async def start(api, *, pinned=True):
    await api.put_template("leaf", step("v1"))
    await api.put_template("middle", step("each", template="leaf", for_each=[1]))
    steps = step("build"), step("deploy", "build", template="middle")
    await api.put_template(
        "release", *steps, finally_steps=[step("last", template="leaf")], pinned=pinned
    )
    return (await api.call("RunFlowTemplate", template="release")).flow_id


@rule("9.13")
@pytest.mark.parametrize(("pinned", "version"), [(True, "v1"), (False, "v3")])
async def test_only_a_pinned_run_keeps_its_nested_templates(api, pinned, version):
    await start(api, pinned=pinned)
    for name in ("v2", "v3"):
        runs = (await api.put_template("leaf", step(name))).runs
    assert (runs.outdated, runs.unpinned) == (pinned, not pinned)
    await api.restart()
    assert await api.work() == ["build", version, version]
    assert api.store.export()["template_revisions"] == []
    await api.call("RunFlowTemplate", template="release")
    assert await api.work() == ["build", "v3", "v3"]


async def test_called_template_is_pinned_and_survives_the_deletion_of_a_nested_one(api):
    await api.call("DeleteJob", job_id=await start(api), force=True)
    (caller,) = await api.start_jobs()
    await api.call_child(caller, template={"name": "release"})
    await api.call("DeleteFlowTemplate", name="leaf")
    assert await api.work() == ["build", "v1", "v1"]


async def test_retry_pins_the_run_to_the_current_templates(api):
    flow_id = await start(api)
    await api.work(fail=["build"])
    await api.put_template("leaf", step("v2"))
    assert (await api.call("RetryFlow", flow_id=flow_id)).pinned_templates == ["release"]
    await api.put_template("leaf", step("v3"))
    assert await api.work() == ["build", "v2", "v2"]


@pytest.mark.parametrize(("template", "name"), [("release", "build"), ("leaf", "v1")])
async def test_retry_of_a_step_that_no_longer_exists_is_rejected(api, template, name):
    flow_id = await start(api)
    await api.work(fail=[name])
    await api.put_template(template, step("renamed"), pinned=template == "release")
    assert (
        f"no longer has the step {name!r}"
        in (await api.rejection("RetryFlow", flow_id=flow_id)).message
    )
    assert await api.work() == []


async def test_removed_handler_fails_the_flow_although_failures_are_tolerated(api):
    await api.put_template("tests", step("test", for_each=[1], max_failures=1, optional=True))
    flow_id = await api.add_graph(
        step("verify", template="tests", optional=True), step("deploy", "verify")
    )
    await api.settle(*await api.claim(1, QUEUE), "FAIL", error={"type": "HandlerRemoved"})
    assert (await api.work(), await api.states([flow_id])) == ([], [State.FAILED])


async def test_cancellation_for_a_removed_handler_fails_the_flow_although_the_step_is_optional(api):
    flow_id = await api.add_graph(step("scan", optional=True), step("deploy", "scan"))
    (scan,) = await api.stored(name="scan")
    await api.call("CancelJob", job_id=scan.job_id, handler_removed=True)
    assert (await api.work(), await api.states([flow_id])) == ([], [State.FAILED])


@rule("9.13")
async def test_run_that_requires_a_version_starts_and_is_retried_only_under_that_version(api):
    async def put(version):
        assert (
            await api.put_template("migrate", step("schema"), pinned=True, version=version)
        ).version == version

    await put("1")
    rejection = await api.rejection("RunFlowTemplate", template="migrate", version="2")
    assert (rejection.reason, await api.stored()) == ("REVISION_MISMATCH", [])
    required, free = [
        (await api.call("RunFlowTemplate", template="migrate", version=one)).flow_id
        for one in ("1", "")
    ]
    await api.work(fail=["schema"])
    await put("2")
    await api.restart()
    step_id = (await api.stored(name="schema"))[0].job_id
    for method, target in (("RetryFlow", {"flow_id": required}), ("RetryJob", {"job_id": step_id})):
        message = (await api.rejection(method, **target)).message
        assert "requires version '1' of template 'migrate', which has version '2'" in message
    await api.call("RetryJobs", filter={"queue": QUEUE, "states": [State.FAILED]})
    assert (await api.work(), await api.states([required, free])) == (
        ["schema"],
        [State.FAILED, State.COMPLETED],
    )
    await put("1")
    await api.call("RetryFlow", flow_id=required)
    assert (await api.work(), await api.states([required])) == (["schema"], [State.COMPLETED])


async def test_version_needs_pinned_runs(api):
    template = {"name": "migrate", "root": root(step("schema")), "version": "1"}
    template["update_policy"] = "UPDATE_POLICY_ALL_RUNS"
    assert (
        "needs updatePolicy: NewRuns"
        in (await api.rejection("UpsertFlowTemplate", template=template)).message
    )


async def test_events_can_be_limited_to_the_roots_of_several_flows(api):
    flow_ids = [await api.add_graph(step("only")) for _ in range(3)]
    await api.work()
    assert [
        event.job_id for event in await api.events("COMPLETED", job_ids=flow_ids[1:])
    ] == flow_ids[1:]
