"""A FlowRun starts and cancels only its own flow, whenever it is deleted or replaced."""

import copy

import pytest

from anvilmq import errors
from anvilmq_operator import conditions, model
from anvilmq_proto.v1 import flow_service_pb2, job_service_pb2, types_pb2
from tests.unit.operator_.builders import make_run
from tests.unit.operator_.harness import NAMESPACE
from tests.unit.operator_.runs import COMPLETE, RUN, make_graph, poll, work

KEY = model.Key("FlowRun", NAMESPACE, "run-1")
STEPS = [{"name": "pay", "job": {"queue": "reports", "name": "pay"}}]
INVALID = {"n": "three"}


@pytest.fixture(autouse=True)
async def admin(harness, admin):
    await harness.apply("FlowTemplate", make_graph(STEPS))
    return admin


async def flow_states(admin):
    listed = await admin.list_flows(flow_service_pb2.ListFlowsRequest())
    return [types_pb2.JobState.Name(root.state).removeprefix("JOB_STATE_") for root in listed.roots]


def mark_deleted(harness):
    """Begin the FlowRun's deletion, and return the event that its finalizer gets."""
    live = harness.api.get(*RUN)
    live["metadata"]["deletionTimestamp"] = conditions.rfc3339(harness.clock.wall_ms())
    return copy.deepcopy(live)


async def test_run_that_is_deleted_while_it_is_queued_starts_no_flow(harness, admin):
    harness.reconciler.handle_event("FlowRun", "ADDED", harness.api.put("FlowRun", make_run()))
    harness.api.drop(*RUN)
    harness.ctx.registry.from_watch.pop(KEY, None)
    await harness.settle()
    assert await flow_states(admin) == []
    assert KEY not in harness.ctx.registry.entries


async def test_run_that_is_being_deleted_starts_no_flow(harness, admin):
    harness.api.put("FlowRun", make_run())
    mark_deleted(harness)
    await harness.converge(*RUN)
    assert await flow_states(admin) == []


async def test_outdated_event_of_a_replaced_run_starts_no_flow(harness, admin):
    harness.api.put("FlowRun", make_run())
    outdated = model.resource("FlowRun", harness.api.drop(*RUN))
    harness.api.put("FlowRun", make_run())
    harness.ctx.registry.from_watch[KEY] = outdated
    await harness.work(KEY)
    assert await flow_states(admin) == []

    await harness.converge(*RUN)
    assert await flow_states(admin) == ["WAITING_CHILDREN"]


async def test_late_finalizer_does_not_cancel_the_flow_of_a_new_run_with_the_same_name(
    harness, admin
):
    harness.api.put("FlowRun", make_run())
    event = mark_deleted(harness)
    harness.api.drop(*RUN)
    await harness.apply("FlowRun", make_run())
    await harness.reconciler.finalize(event)
    assert await flow_states(admin) == ["WAITING_CHILDREN"]


async def test_deletion_does_not_wait_for_a_flow_that_has_been_removed(harness, admin):
    await harness.apply("FlowRun", make_run(deletionPolicy="CancelAndWait"))
    await work(admin, COMPLETE)
    await admin.delete_job(job_service_pb2.DeleteJobRequest(job_id=harness.status(*RUN)["flowId"]))
    started_ms = harness.clock.wall_ms()
    await harness.reconciler.finalize(mark_deleted(harness))
    assert harness.clock.wall_ms() == started_ms
    assert await flow_states(admin) == []


async def test_deletion_does_not_wait_for_an_unconfirmed_run_that_the_broker_rejects(
    harness, admin
):
    harness.link.failures["RunFlowTemplate"] = [errors.Unavailable("lost")]
    harness.api.put("FlowRun", make_run(params=INVALID))
    await harness.deliver(*RUN)
    started_ms = harness.clock.wall_ms()
    await harness.reconciler.finalize(mark_deleted(harness))
    assert harness.clock.wall_ms() == started_ms
    assert await flow_states(admin) == []


async def test_deletion_cancels_the_flow_after_an_outage_of_the_api_server(harness, admin):
    await harness.apply("FlowRun", make_run())
    harness.api.fail(503, kind="FlowRun", times=3)
    await harness.reconciler.finalize(mark_deleted(harness))
    assert await flow_states(admin) == ["CANCELLED"]


async def test_run_that_is_deleted_before_its_submission_starts_no_flow(harness, admin):
    await harness.apply("FlowRun", make_run(templateRef={"name": "later"}))
    await harness.delete(*RUN)
    await harness.apply("FlowTemplate", make_graph(STEPS) | {"metadata": {"name": "later"}})
    assert await flow_states(admin) == []


async def test_restored_run_that_had_failed_without_a_flow_is_not_submitted(harness, admin):
    harness.link.failures["RunFlowTemplate"] = [errors.Unavailable("lost")]
    harness.api.put("FlowRun", make_run())
    await harness.deliver(*RUN)
    harness.clock.advance(25 * 3_600_000)
    await harness.converge(*RUN)
    annotations = harness.api.get(*RUN)["metadata"]["annotations"]
    await harness.delete(*RUN)

    restored = make_run()
    restored["metadata"]["annotations"] = annotations
    await harness.apply("FlowRun", restored)

    assert harness.reason(*RUN, "Succeeded") == "SubmissionUnknown"
    assert await flow_states(admin) == []


async def test_denied_deletion_of_an_expired_run_is_reported_and_repeated(harness, admin):
    await harness.apply("FlowRun", make_run(ttlSecondsAfterFinished=60))
    await work(admin, COMPLETE)
    await poll(harness)
    harness.clock.advance(60_000)
    harness.api.fail(403, "not allowed", method="DELETE", kind="FlowRun", times=100)
    await harness.deliver(*RUN)
    await harness.deliver(*RUN)
    assert harness.reason(*RUN, "Reconciling") == "RequestDenied"
    assert harness.api.events().count("RequestDenied") == 1

    harness.api.stop_failing()
    await harness.settle(within_s=60)
    assert not harness.api.has(*RUN)
    assert await flow_states(admin) == ["COMPLETED"]


async def test_outcome_of_a_replaced_run_does_not_finish_its_replacement(harness, admin):
    await harness.apply("FlowRun", make_run())
    await work(admin, COMPLETE)
    harness.api.drop(*RUN)
    harness.api.put("FlowRun", make_run())
    await poll(harness)
    assert harness.reason(*RUN, "Succeeded") == "Running"
    assert sorted(await flow_states(admin)) == ["COMPLETED", "WAITING_CHILDREN"]


async def test_run_whose_annotation_names_no_flow_and_no_outcome_starts(harness, admin):
    run = make_run()
    run["metadata"]["annotations"] = {"anvilmq.io/run": '{"name": "run-1"}'}
    await harness.apply("FlowRun", run)
    assert await flow_states(admin) == ["WAITING_CHILDREN"]


async def test_deletion_does_not_wait_for_a_broker_that_is_being_deleted(harness):
    await harness.apply("FlowRun", make_run())
    event = mark_deleted(harness)
    deleted_at = event["metadata"]["deletionTimestamp"]
    harness.api.get("Broker", "default")["metadata"]["deletionTimestamp"] = deleted_at
    await harness.converge("Broker", "default")
    harness.link.is_down = True
    started_ms = harness.clock.wall_ms()
    await harness.reconciler.finalize(event)
    assert harness.clock.wall_ms() == started_ms


async def test_run_whose_template_is_rejected_does_not_hold_up_its_competitor(harness):
    for name in ("first", "second"):
        template = make_graph(STEPS) | {"metadata": {"name": name}}
        template["spec"]["concurrency"] = {"name": "database"}
        await harness.apply("FlowTemplate", template)
    rejection = errors.from_code(10, "another revision", reason="REVISION_MISMATCH")
    harness.link.failures["RunFlowTemplate"] = [rejection]
    for name in ("first", "second"):
        run = make_run(templateRef={"name": name}) | {"metadata": {"name": name}}
        harness.api.put("FlowRun", run)
        await harness.deliver("FlowRun", name)
    assert harness.reason("FlowRun", "first", "Succeeded") == "TemplateNotReady"
    assert harness.reason("FlowRun", "second", "Succeeded") == "Running"


async def test_run_whose_nested_template_is_rejected_does_not_hold_up_its_competitor(harness):
    graphs = {
        "inner": [STEPS[0] | {"dependsOn": ["missing"]}],
        "first": [{"name": "nested", "template": {"name": "inner"}}],
        "second": STEPS,
    }
    for name, steps in graphs.items():
        template = make_graph(steps) | {"metadata": {"name": name}}
        if name != "inner":
            template["spec"]["concurrency"] = {"name": "database"}
        await harness.apply("FlowTemplate", template)
    for name in ("first", "second"):
        run = make_run(templateRef={"name": name}) | {"metadata": {"name": name}}
        await harness.apply("FlowRun", run)
    assert harness.reason("FlowRun", "first", "Succeeded") == "TemplateNotReady"
    assert harness.reason("FlowRun", "second", "Succeeded") == "Running"


async def limit_concurrency(harness):
    template = make_graph(STEPS)
    template["spec"]["concurrency"] = {"name": "database"}
    await harness.apply("FlowTemplate", template)


def delete_run(harness):
    harness.reconciler.handle_event("FlowRun", "DELETED", harness.api.drop(*RUN))


async def test_run_that_is_deleted_while_its_template_is_read_starts_no_flow(
    harness, admin, monkeypatch
):
    read_template = harness.ctx.template

    async def read_during_deletion(namespace, name):
        delete_run(harness)
        return await read_template(namespace, name)

    await limit_concurrency(harness)
    monkeypatch.setattr(harness.ctx, "template", read_during_deletion)
    await harness.apply("FlowRun", make_run())
    assert await flow_states(admin) == []
    assert KEY not in harness.waiting()


async def test_run_that_is_deleted_during_its_rejection_does_not_hold_up_the_next(harness, admin):
    def reject_after_deletion(_request):
        if harness.api.has(*RUN):
            delete_run(harness)
        raise errors.from_code(10, "another revision", reason="REVISION_MISMATCH")

    await limit_concurrency(harness)
    harness.link.responses["RunFlowTemplate"] = reject_after_deletion
    await harness.apply("FlowRun", make_run())
    assert KEY not in harness.waiting()

    del harness.link.responses["RunFlowTemplate"]
    await harness.apply("FlowRun", make_run() | {"metadata": {"name": "run-2"}})
    assert harness.reason("FlowRun", "run-2", "Succeeded") == "Running"
    assert await flow_states(admin) == ["WAITING_CHILDREN"]


async def test_paused_run_that_the_watch_has_yet_to_deliver_does_not_hold_up_the_next(
    harness, admin
):
    await limit_concurrency(harness)
    paused = {"name": "run-0", "annotations": {"anvilmq.io/reconcile": "paused"}}
    harness.api.put("FlowRun", make_run() | {"metadata": paused})
    harness.reconciler.handle_event("FlowRun", None, harness.api.put("FlowRun", make_run()))
    await harness.work(KEY)
    assert harness.reason(*RUN, "Succeeded") == "Running"
    await harness.settle()
    assert await flow_states(admin) == ["WAITING_CHILDREN"]
