"""Access through definitions that change over time, replayed calls and error details."""

import asyncio

import pytest

from anvilmq_proto.v1.types_pb2 import JOB_STATE_WAITING
from tests.support.rules import rule


@pytest.mark.parametrize(
    "rpc",
    ["GetScheduler", "ListTicks", "DeleteScheduler", "SetSchedulerSuspended", "TriggerScheduler"],
)
@rule("6.9")
async def test_scheduler_stays_private_after_its_template_is_deleted(a, b, rpc):
    await b.schedule_flow("report")
    await b.call("DeleteFlowTemplate", name="report", force=True)
    assert (await a.rejection(rpc, name="report")).reason == "SCOPE_MISSING"
    assert (await b.call("DeleteScheduler", name="report")).deleted


@rule("6.9")
async def test_name_of_a_deleted_template_is_reserved_while_a_scheduler_uses_it(harness, a, b):
    await a.schedule_flow("report")
    await a.call("DeleteFlowTemplate", name="report", force=True)
    assert (
        await b.rejection("UpsertFlowTemplate", template=b.template("report"))
    ).reason == "SCOPE_MISSING"
    await a.call("UpsertFlowTemplate", template=a.template("report"))
    await harness.engine.advance(1_000)
    assert (len(await a.jobs()), len(await b.jobs())) == (1, 0)


def nesting(name, inner):
    return {
        "name": name,
        "root": {"graph": {"steps": [{"name": "step", "template": {"name": inner}}]}},
    }


@rule("6.9")
@pytest.mark.parametrize("is_scheduled", [True, False])
async def test_name_of_a_deleted_template_is_reserved_while_another_one_nests_it(
    a, b, is_scheduled
):
    await a.call("UpsertFlowTemplate", template=a.template("deploy"))
    await a.call("UpsertFlowTemplate", template=nesting("ship", "deploy"))
    await a.call("UpsertFlowTemplate", template=nesting("release", "ship"))
    if is_scheduled:
        await a.call(
            "UpsertScheduler", scheduler=a.scheduler("nightly", flow={"template": "release"})
        )
    await a.call("DeleteFlowTemplate", name="deploy", force=True)
    assert (
        await b.rejection("UpsertFlowTemplate", template=b.template("deploy"))
    ).reason == "SCOPE_MISSING"
    # A name that only occurs inside the other one is free.
    await b.call("UpsertFlowTemplate", template=b.template("dep"))
    await a.call("UpsertFlowTemplate", template=a.template("deploy"))


@rule("6.9")
async def test_deleted_template_is_reserved_for_a_scheduler_two_levels_above_it(harness, a, b):
    await a.call("UpsertFlowTemplate", template=a.template("deploy"))
    await b.call("UpsertFlowTemplate", template=b.template("build"))
    ship = nesting("ship", "build")
    ship["root"]["graph"]["steps"].append({"name": "last", "template": {"name": "deploy"}})
    for template in (ship, nesting("release", "ship")):
        await harness.admin.call("UpsertFlowTemplate", template=template)
    await harness.admin.call(
        "UpsertScheduler", scheduler=a.scheduler("nightly", flow={"template": "release"})
    )
    await harness.admin.call("DeleteFlowTemplate", name="deploy", force=True)
    for name in ("deploy", "ship"):
        assert (
            await b.rejection("UpsertFlowTemplate", template=b.template(name))
        ).reason == "SCOPE_MISSING"


@rule("6.9")
@pytest.mark.parametrize("origin", ["added", "called", "retried", "deleted template"])
async def test_name_of_a_deleted_template_is_reserved_while_a_running_flow_nests_it(
    harness, a, b, origin
):
    admin = harness.admin
    await a.call("UpsertFlowTemplate", template=a.template("deploy"))
    steps = [
        {"name": "build", "job": a.job()},
        {"name": "ship", "depends_on": ["build"], "template": {"name": "deploy"}},
    ]
    root = {"graph": {"steps": steps}}
    if origin == "deleted template":
        template = {"name": "release", "root": root, "update_policy": "UPDATE_POLICY_ALL_RUNS"}
        await admin.call("UpsertFlowTemplate", template=template)
        flow_id = (await admin.call("RunFlowTemplate", template="release")).flow_id
        await admin.call("DeleteFlowTemplate", name="release")
    elif origin == "called":
        await a.call("AddJob", job=a.job())
        (caller,) = await harness.claim(queue=a.name)
        lease = {"job_id": caller.job_id, "lease_token": caller.lease_token}
        flow_id = (
            await admin.call(
                "AddFlowMerge", lease=lease, call=True, children=[{"key": "k", **root}]
            )
        ).flow_id
    else:
        flow_id = (await admin.call("AddFlow", root=root)).flow_id
    if origin == "retried":
        await admin.call("CancelFlow", flow_id=flow_id)
        await admin.call("RetryFlow", flow_id=flow_id)
    await a.call("DeleteFlowTemplate", name="deploy")
    assert (
        await b.rejection("UpsertFlowTemplate", template=b.template("deploy"))
    ).reason == "SCOPE_MISSING"
    await a.call("UpsertFlowTemplate", template=a.template("deploy"))
    await a.call("DeleteFlowTemplate", name="deploy")
    await admin.call("CancelFlow", flow_id=flow_id)
    await b.call("UpsertFlowTemplate", template=b.template("deploy"))


@rule("6.9")
async def test_team_can_edit_its_template_while_another_team_nests_it(harness, a, b):
    await b.call("UpsertFlowTemplate", template=b.template("build"))
    await b.call("UpsertFlowTemplate", template=nesting("ship", "build"))
    release = nesting("release", "ship")
    release["root"]["graph"]["steps"].append({"name": "last", "job": a.job()})
    await harness.admin.call("UpsertFlowTemplate", template=release)
    await b.call("UpsertFlowTemplate", template=b.template("ship"))


@rule("6.9")
async def test_scheduler_does_not_follow_its_template_into_an_unauthorized_queue(harness, a, b):
    await a.schedule_flow("report")
    await harness.admin.call("UpsertFlowTemplate", template=b.template("report"))
    await harness.engine.advance(1_000)
    assert (await a.rejection("TriggerScheduler", name="report")).reason == "SCOPE_MISSING"
    assert (await a.call("GetScheduler", name="report")).scheduler.problem_reason == "SCOPE_MISSING"
    assert (await b.rejection("GetScheduler", name="report")).reason == "SCOPE_MISSING"
    assert not await b.jobs()

    await harness.admin.call(
        "UpsertScheduler", scheduler=a.scheduler("report", flow={"template": "report"})
    )
    await harness.engine.advance(1_000)
    assert len(await b.jobs()) == 1


@rule("6.9")
async def test_unrestricted_scheduler_moves_with_its_template(harness, a, b):
    await a.call("UpsertFlowTemplate", template=a.template("report"))
    await harness.admin.call(
        "UpsertScheduler", scheduler=a.scheduler("report", flow={"template": "report"})
    )
    await harness.admin.call("UpsertFlowTemplate", template=b.template("report"))
    assert (await a.rejection("TriggerScheduler", name="report")).reason == "SCOPE_MISSING"
    assert (await b.call("TriggerScheduler", name="report")).flow_id


async def test_replace_policy_does_not_cancel_runs_in_a_previous_queue(harness, a, b):
    await b.call("UpsertScheduler", scheduler=b.scheduler("moved", job=b.job()))
    await harness.engine.advance(1_000)
    await harness.admin.call("UpsertScheduler", scheduler=a.scheduler("moved", job=a.job()))
    replacing = a.scheduler("moved", job=a.job(), concurrency_policy="CONCURRENCY_POLICY_REPLACE")
    await a.call("UpsertScheduler", scheduler=replacing)
    await harness.engine.advance(1_000)
    assert [job.state for team in (a, b) for job in await team.jobs()] == [JOB_STATE_WAITING] * 2


async def test_concurrent_upserts_cannot_take_over_a_name(a, b):
    for rpc, build in (
        ("UpsertFlowTemplate", lambda team: {"template": team.template("new")}),
        ("UpsertScheduler", lambda team: {"scheduler": team.scheduler("new", job=team.job())}),
    ):
        _, error = await asyncio.gather(b.call(rpc, **build(b)), a.rejection(rpc, **build(a)))
        assert error.metadata == {"scope": "produce", "queue": b.name}


async def test_run_key_does_not_replay_a_flow_in_another_queue(a, b):
    for team in (b, a):
        await team.call("UpsertFlowTemplate", template=team.template("report"))
        assert not (
            await team.call("RunFlowTemplate", template="report", run_key="monday")
        ).existing
        await team.call("DeleteFlowTemplate", name="report")
    assert (await b.call("RunFlowTemplate", template="report", run_key="monday")).existing


async def test_merge_without_the_lease_does_not_reveal_children(a, b):
    flow = await b.call(
        "AddFlow", root={"job": b.job(), "children": [{"job": b.job(), "key": "k"}]}
    )
    lease = {"job_id": flow.flow_id, "lease_token": "wrong"}
    error = await a.rejection("AddFlowMerge", lease=lease, children=[{"job": a.job(), "key": "k"}])
    assert (error.reason, error.metadata["state"]) == ("LEASE_LOST", "")


async def test_lost_lease_names_the_holder_only_to_its_own_team(harness, a, b):
    await b.call("AddJob", job=b.job())
    (delivery,) = await harness.claim(queue=b.name)
    report = {"job_id": delivery.job_id, "lease_token": "wrong", "progress_json": "1"}
    errors = [await team.rejection("ReportProgress", **report) for team in (a, b)]
    assert [error.metadata["worker_id"] for error in errors] == ["", "setup"]


@pytest.mark.parametrize(
    "rpc", ["CreateBackup", "CompactStorage", "SetMaintenance", "ResumeBroker"]
)
async def test_broker_wide_operations_need_a_scope_for_every_queue(a, rpc):
    assert (await a.rejection(rpc)).metadata == {"scope": "admin", "queue": "*"}


@pytest.mark.parametrize("nested", ["stored first", "edited later", "deleted"])
async def test_queues_of_a_nested_template_protect_the_outer_template_and_its_scheduler(
    harness, a, b, nested
):
    admin = harness.admin
    await admin.call(
        "UpsertFlowTemplate", template=(a if nested == "edited later" else b).template("deploy")
    )
    steps = [{"name": "build", "job": a.job()}, {"name": "ship", "template": {"name": "deploy"}}]
    await admin.call(
        "UpsertFlowTemplate", template={"name": "release", "root": {"graph": {"steps": steps}}}
    )
    await admin.call(
        "UpsertScheduler", scheduler=a.scheduler("release", flow={"template": "release"})
    )
    await admin.call("UpsertFlowTemplate", template=b.template("deploy"))
    assert not (await a.call("ListFlowTemplates")).templates
    assert (await a.rejection("GetFlowTemplate", name="release")).reason == "SCOPE_MISSING"
    if nested == "deleted":
        await admin.call("DeleteFlowTemplate", name="deploy")
    for method in (
        "TriggerScheduler",
        "SetSchedulerSuspended",
        "DeleteScheduler",
        "DeleteFlowTemplate",
    ):
        assert (await a.rejection(method, name="release")).reason == "SCOPE_MISSING"
    assert (
        await a.rejection("UpsertFlowTemplate", template=a.template("release"))
    ).reason == "SCOPE_MISSING"
