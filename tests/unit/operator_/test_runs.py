"""Blocked, failed and restored runs on a real broker."""

import copy

import pytest

from anvilmq_operator import conditions, definitions, model
from anvilmq_operator.controllers.registry import Registry
from anvilmq_operator.plan.notices import notice_subjects
from anvilmq_proto.v1 import (
    flow_service_pb2,
    flow_template_service_pb2,
    job_service_pb2,
    queue_service_pb2,
    scheduler_service_pb2,
)
from tests.unit.operator_.builders import make_run, make_template
from tests.unit.operator_.harness import MANAGER, make_scheduler, manual_reconciler
from tests.unit.operator_.runs import COMPLETE, RUN, make_graph, poll, resync, work

NIGHTLY = ("JobScheduler", "nightly")
FAIL = {"outcome": "SETTLE_OUTCOME_FAIL", "non_retryable": True}
NO_HANDLER = {
    "outcome": "SETTLE_OUTCOME_RELEASE",
    "delay_ms": 60_000,
    "reason": "the worker has no handler for this job",
}
ROOT = {"name": "publish", "job": {"queue": "reports", "name": "publish"}}
CHILD = {"name": "load", "parent": "publish", "job": {"queue": "reports", "name": "load"}}


@pytest.fixture(autouse=True)
async def admin(harness, admin):
    await harness.apply(
        "FlowTemplate", make_template(nodes=[ROOT, CHILD | {"onFailure": "BlockParent"}])
    )
    return admin


async def restore(harness, kind, name, new_name=None):
    """Recreate a resource without its UID and status, as a backup tool does."""
    live = harness.api.drop(kind, name)
    harness.ctx.registry.forget(model.Key(kind, "shop", name))
    metadata = {"name": new_name or name, "annotations": live["metadata"].get("annotations", {})}
    await harness.apply(kind, {"metadata": metadata, "spec": copy.deepcopy(live["spec"])})


async def count_flows(admin):
    return len((await admin.list_flows(flow_service_pb2.ListFlowsRequest(queue="reports"))).roots)


async def test_run_names_whatever_blocks_it(harness, admin):
    await harness.apply("FlowRun", make_run())
    assert (await poll(harness))["message"].startswith("no worker serves queue reports")
    await admin.pause_queue(queue_service_pb2.PauseQueueRequest(queue="reports"))
    assert (await poll(harness))["message"].startswith("queue reports is paused")
    await admin.resume_queue(queue_service_pb2.ResumeQueueRequest(queue="reports"))
    await work(admin, COMPLETE)
    await work(admin, NO_HANDLER)
    condition = await poll(harness)
    assert condition["reason"] == "Running"
    assert "no handler for job publish" in condition["message"]
    harness.api.forget()
    await poll(harness)
    assert harness.api.writes() == []


async def test_run_names_the_failed_child_that_blocks_it(harness, admin):
    await harness.apply("FlowRun", make_run())
    await work(admin, FAIL)
    assert (await poll(harness))["message"].startswith("job publish waits for child")


@pytest.mark.parametrize(
    ("target", "name"),
    [
        ({"jobTemplate": ROOT["job"]}, "publish"),
        ({"flow": {"templateRef": {"name": "import"}}}, "load"),
    ],
)
async def test_scheduler_names_the_missing_handler_within_one_resync(harness, admin, target, name):
    await harness.apply(
        "JobScheduler",
        {"metadata": {"name": "nightly"}, "spec": {"schedule": "@manual", **target}},
    )
    await admin.trigger_scheduler(scheduler_service_pb2.TriggerSchedulerRequest(name="nightly"))
    await work(admin, NO_HANDLER)
    await resync(harness)
    health = conditions.find(harness.status(*NIGHTLY), "RunsHealthy")
    assert (health["status"], health["reason"]) == ("False", "NoHandler")
    assert f"no handler for job {name}" in health["message"]


async def test_scheduler_names_a_wait_for_a_slot_without_sending_a_notice_or_hiding_a_failure(
    harness, admin
):
    async def run_behind_another():
        holder = await admin.run_flow_template(
            flow_template_service_pb2.RunFlowTemplateRequest(template="import")
        )
        await admin.trigger_scheduler(scheduler_service_pb2.TriggerSchedulerRequest(name="nightly"))
        return f"the run is waiting for a concurrency slot (number 1 in line, held by {holder.flow_id})"

    async def health():
        await resync(harness)
        reading = notice_subjects.read(model.resource("JobScheduler", harness.api.get(*NIGHTLY)))
        reasons = [problem.reason for problem in reading.problems]
        return (
            harness.conditions(*NIGHTLY)["RunsHealthy"],
            harness.status(*NIGHTLY).get("problem"),
            reasons,
        )

    template = make_graph([{"name": "publish", "job": ROOT["job"]}])
    template["spec"]["concurrency"] = {}
    await harness.apply("FlowTemplate", template)
    spec = {"schedule": "@manual", "flow": {"templateRef": {"name": "import"}}}
    await harness.apply("JobScheduler", {"metadata": {"name": "nightly"}, "spec": spec})
    wait = await run_behind_another()
    assert await health() == ("False/AwaitingSlot", wait, [])
    await work(admin, COMPLETE)
    await work(admin, COMPLETE)
    assert await health() == ("True/RunSucceeded", None, [])

    await run_behind_another()
    await work(admin, COMPLETE)
    await work(admin, FAIL)
    wait = await run_behind_another()
    condition, problem, notice = await health()
    assert (condition, problem.endswith(f"; {wait}"), notice) == (
        "False/RunFailed",
        True,
        ["RunFailed"],
    )


async def edit_template(harness):
    await harness.apply("FlowTemplate", make_template(nodes=[ROOT]))


async def delete_template(harness):
    await harness.delete("FlowTemplate", "import")


async def restart_broker(harness):
    for ready in (False, True):
        harness.pod_ready(ready=ready)
        await harness.broker_status()
        await poll(harness)


async def edit_broker(harness):
    await harness.set_broker(durability="Relaxed")


async def add_and_delete_pool(harness):
    spec = {"queues": ["reports"], "image": "shop", "app": "shop:app"}
    await harness.apply("WorkerPool", {"metadata": {"name": "reports"}, "spec": spec})
    await harness.delete("WorkerPool", "reports")


async def audit(harness):
    await harness.reconciler.resync.audit()


async def restart_operator_without_template(harness):
    harness.api.drop("FlowTemplate", "import")
    await harness.ctx.queue.stop()
    harness.ctx.registry = Registry()
    harness.reconciler = manual_reconciler(harness.ctx)
    await harness.reconciler.load_brokers()
    harness.reconciler.handle_event("FlowRun", None, harness.api.get(*RUN))


@pytest.mark.parametrize("last", [COMPLETE, FAIL], ids=["succeeded", "failed"])
async def test_no_event_causes_a_read_for_a_finished_run(harness, admin, last):
    await harness.apply("FlowRun", make_run())
    await work(admin, COMPLETE)
    await work(admin, last)
    await poll(harness)
    await harness.settle()
    events = (
        edit_template,
        restart_broker,
        edit_broker,
        add_and_delete_pool,
        audit,
        delete_template,
        edit_template,
    )
    for event in (*events, restart_operator_without_template):
        harness.api.forget()
        await event(harness)
        await resync(harness)
        await poll(harness)
        assert "GET FlowRun/run-1" not in map(str, harness.api.calls), event.__name__
    assert "GET FlowTemplate/import" not in map(str, harness.api.calls)


async def test_finished_run_of_a_scheduler_is_looked_up_once(harness, admin):
    await harness.apply("JobScheduler", make_scheduler())
    await admin.trigger_scheduler(scheduler_service_pb2.TriggerSchedulerRequest(name="nightly"))
    await work(admin, COMPLETE)
    for _ in range(3):
        await resync(harness)
    assert harness.link.calls.count("GetJob") == 1


async def test_failed_run_is_stalled(harness, admin):
    await harness.apply("FlowRun", make_run())
    await work(admin, COMPLETE)
    await work(admin, FAIL)
    await poll(harness)
    assert harness.conditions(*RUN)["Stalled"] == "True/Failed"


@pytest.mark.parametrize(
    "settlements",
    [[], [COMPLETE, COMPLETE], [COMPLETE, FAIL]],
    ids=["running", "succeeded", "failed"],
)
async def test_restored_run_is_not_repeated(harness, admin, settlements):
    await harness.apply("FlowRun", make_run())
    for settlement in settlements:
        await work(admin, settlement)
    await poll(harness)
    before, states = copy.deepcopy(harness.status(*RUN)), harness.conditions(*RUN)
    harness.clock.advance(3_600_000)
    await restore(harness, *RUN)
    assert await count_flows(admin) == 1
    assert harness.conditions(*RUN) == states
    assert all(
        harness.status(*RUN).get(name) == before.get(name) for name in ("flowId", "completionTime")
    )


async def test_renamed_copy_of_a_run_starts_a_new_flow(harness, admin):
    await harness.apply("FlowRun", make_run())
    await restore(harness, *RUN, new_name="run-2")
    assert await count_flows(admin) == 2


async def test_definition_from_another_namespace_is_taken_over_only_on_request(harness, admin):
    original = make_scheduler()
    original["metadata"] |= {"namespace": "production", "uid": "other"}
    await admin.upsert_scheduler(
        definitions.scheduler_request(model.resource("JobScheduler", original), MANAGER)
    )
    await harness.apply("JobScheduler", make_scheduler())
    assert harness.reason(*NIGHTLY) == "NameConflict"
    harness.api.get(*NIGHTLY)["metadata"]["annotations"] = {"anvilmq.io/adopt": "true"}
    await harness.converge(*NIGHTLY)
    assert harness.reason(*NIGHTLY) == "Applied"
    assert (await harness.scheduler("nightly")).owner.namespace == "shop"


STEPS = [
    {
        "name": "alert",
        "dependsOn": ["approve"],
        "runIf": "Failed",
        "job": {"queue": "mail", "name": "alert"},
    },
    {"name": "approve", "dependsOn": ["load"], "signal": {}},
    {"name": "load", "forEach": ["$(params.n)"], "job": {"queue": "reports", "name": "load"}},
]


async def test_status_lists_the_steps_of_a_graph_in_running_order(harness, admin):
    def states():
        return [
            (step["name"], step["state"], step.get("message"))
            for step in harness.status(*RUN)["steps"]
        ]

    await harness.apply("FlowTemplate", make_graph(STEPS))
    template = harness.status("FlowTemplate", "import")
    assert (template["nodeCount"], template["queues"]) == (3, ["mail", "reports"])
    await harness.apply("FlowRun", make_run())
    await poll(harness)
    assert states() == [
        ("load", "Running", "1 unfinished"),
        ("approve", "Pending", None),
        ("alert", "Pending", None),
    ]

    await work(admin, COMPLETE)
    flow_id = harness.status(*RUN)["flowId"]
    assert (await poll(harness))["message"].endswith(
        f"`kubectl anvilmq flow approve {flow_id} approve -n shop`"
    )
    assert states()[1] == ("approve", "AwaitingSignal", None)
    harness.api.forget()
    await poll(harness)
    assert harness.api.writes() == []

    await admin.signal_job(job_service_pb2.SignalJobRequest(job_id=flow_id, name="approve"))
    assert (await poll(harness))["status"] == "True"
    assert states()[1:] == [
        ("approve", "Succeeded", None),
        ("alert", "Skipped", "skipped because no dependency failed"),
    ]


async def test_a_cycle_is_reported_with_the_field_of_the_manifest(harness):
    await harness.apply(
        "FlowTemplate", make_graph([*STEPS[:2], STEPS[2] | {"dependsOn": ["alert"]}])
    )
    message = conditions.find(harness.status("FlowTemplate", "import"), "Ready")["message"]
    assert (
        "spec.steps[0].dependsOn: the dependencies form a cycle (alert -> approve -> load -> alert)"
        in message
    )
