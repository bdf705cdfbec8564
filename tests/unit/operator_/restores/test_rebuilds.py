"""A namespace that is restored, or rebuilt from Git, continues where its backup stopped."""

import copy

import pytest

from anvilmq import errors
from anvilmq_operator import conditions
from anvilmq_proto.v1 import job_service_pb2, queue_service_pb2, scheduler_service_pb2
from tests.support.rules import rule
from tests.unit.operator_ import runs
from tests.unit.operator_.restores.cluster import POD, Cluster
from tests.unit.operator_.restores.sites import in_git, site

MINUTE_MS = 60_000
DAY_MS = 86_400_000
STEPS = [{"name": "pay", "job": {"queue": "reports", "name": "pay"}}]
PARAMS = [{"name": "month", "default": "May"}]
TEMPLATE = in_git("FlowTemplate", "refund", steps=STEPS, params=PARAMS)
RUN = in_git("FlowRun", "run-1", templateRef={"name": "refund"})
KEPT_RUN = copy.deepcopy(RUN)
KEPT_RUN["metadata"]["annotations"]["anvilmq.io/recreate-policy"] = "KeepOutcome"
JOB = {"queue": "billing", "name": "charge"}
SCHEDULER = in_git("JobScheduler", "billing", everySeconds=60, jobTemplate=JOB)
QUEUE = in_git("Queue", "mail", paused=True)
FAIL = {"outcome": "SETTLE_OUTCOME_FAIL", "non_retryable": True, "error": {"message": "declined"}}


def with_spec(manifest, **spec):
    return copy.deepcopy(manifest) | {"spec": manifest["spec"] | spec}


def outcome(place):
    status = place.harness.status(*runs.RUN)
    return conditions.find(status, "Succeeded")["reason"], status.get("flowId")


async def remove_flow(place, flow_id):
    await place.admin.delete_job(job_service_pb2.DeleteJobRequest(job_id=flow_id))


@pytest.fixture
async def original(tmp_path):
    async with site(tmp_path) as started:
        yield started


@rule("8.8")
@pytest.mark.parametrize(("settlement", "reason"), [(runs.COMPLETE, "Succeeded"), (FAIL, "Failed")])
async def test_recreated_run_shows_the_outcome_of_a_flow_that_has_expired(
    original, tmp_path, settlement, reason
):
    await original.apply(TEMPLATE, RUN)
    _, flow_id = outcome(original)
    await runs.work(original.admin, settlement)
    await remove_flow(original, flow_id)  # The operator never saw the outcome.
    async with site(tmp_path, await original.back_up()) as rebuilt:
        await rebuilt.apply(KEPT_RUN)  # Its template has yet to arrive.
        assert outcome(rebuilt) == (reason, flow_id)
        assert "RunRestored" in rebuilt.harness.api.events()
        await rebuilt.apply(TEMPLATE)
        assert await rebuilt.flows() == []


@rule("8.8")
async def test_run_that_arrives_after_the_resume_follows_its_unfinished_flow(original, tmp_path):
    await original.apply(TEMPLATE, RUN)
    _, flow_id = outcome(original)
    async with site(tmp_path, await original.back_up()) as rebuilt:
        await rebuilt.resume()
        await rebuilt.apply(TEMPLATE)
        await rebuilt.apply(KEPT_RUN)
        assert outcome(rebuilt) == ("Running", flow_id)
        await runs.work(rebuilt.admin, runs.COMPLETE)
        await runs.poll(rebuilt.harness)
        assert outcome(rebuilt) == ("Succeeded", flow_id)
        assert await rebuilt.flows() == [flow_id]


@rule("8.8")
@pytest.mark.parametrize("change", ["parameters", "hook", "kubectl"])
async def test_run_without_a_matching_record_runs_again(original, tmp_path, change):
    before = copy.deepcopy(RUN)
    after = with_spec(RUN, params={"month": "June"})
    if change == "hook":
        before["metadata"]["annotations"]["argocd.argoproj.io/hook"] = "PreSync"
        after = before
    if change == "kubectl":  # Without a tool's annotation, the FlowRun gets no record.
        before["metadata"]["annotations"].clear()
        after = before
    await original.apply(TEMPLATE, before)
    async with site(tmp_path, await original.back_up()) as rebuilt:
        await rebuilt.apply(TEMPLATE, after)
        assert len(await rebuilt.flows()) == 2


@rule("8.8")
async def test_run_of_another_version_of_the_template_runs_again(original, tmp_path):
    def release(version):
        reference = {"name": "refund", "version": version}
        template = with_spec(TEMPLATE, version=version, updatePolicy="NewRuns")
        return template, with_spec(RUN, templateRef=reference)

    await original.apply(*release("v1"))
    backup = await original.back_up()
    async with site(tmp_path, backup) as rebuilt:
        await rebuilt.apply(*release("v1"))
        assert len(await rebuilt.flows()) == 1
    async with site(tmp_path, backup) as rebuilt:
        await rebuilt.apply(*release("v2"))
        assert len(await rebuilt.flows()) == 2


async def test_run_is_not_submitted_while_its_record_cannot_be_read(original):
    await original.apply(TEMPLATE)
    original.harness.link.failures["ListRunRecords"] = [errors.Unavailable("down")]
    await original.harness.apply("FlowRun", copy.deepcopy(RUN))
    assert outcome(original) == ("BrokerNotReady", None)
    await original.resync()
    assert outcome(original)[0] == "Running"


async def test_record_gives_the_outcome_of_a_flow_that_expired_unseen(original):
    await original.apply(TEMPLATE, RUN)
    _, flow_id = outcome(original)
    await runs.work(original.admin, runs.COMPLETE)
    await remove_flow(original, flow_id)
    await original.resync()
    assert outcome(original) == ("Succeeded", flow_id)


@pytest.mark.parametrize("has_arrived", [True, False])
async def test_record_decides_a_submission_that_was_not_confirmed_for_days(original, has_arrived):
    await original.apply(TEMPLATE)
    link = original.harness.link
    link.failures["RunFlowTemplate"] = [errors.Unavailable("down")]
    await original.harness.apply("FlowRun", copy.deepcopy(RUN))
    if has_arrived:
        await original.admin.run_flow_template(link.requests[link.calls.index("RunFlowTemplate")])
    original.harness.clock.advance(2 * DAY_MS)
    await original.resync()
    (flow_id,) = await original.flows()
    assert outcome(original) == ("Running", flow_id)


@rule("8.9")
async def test_definitions_wait_for_a_wave_that_arrives_after_the_resume(original, tmp_path):
    await original.apply(TEMPLATE, SCHEDULER, QUEUE)
    await original.advance(MINUTE_MS)
    async with site(tmp_path, await original.back_up(), after_ms=2 * MINUTE_MS) as rebuilt:
        await rebuilt.resume()
        await rebuilt.advance(3 * MINUTE_MS + 1_000)
        await rebuilt.resync()
        assert await rebuilt.waiting() == {"billing": True, "mail": True, "refund": True}
        assert (await rebuilt.ticks("billing"))[:3] == ["unfinished", "unknown", "unknown"]
        assert (await rebuilt.harness.scheduler("billing")).run_count == 1
        queue = await rebuilt.admin.get_queue(queue_service_pb2.GetQueueRequest(queue="mail"))
        assert queue.queue.config.paused

        await rebuilt.apply(TEMPLATE, SCHEDULER, QUEUE)
        await rebuilt.advance(1)
        assert await rebuilt.waiting() == {"billing": False, "mail": False, "refund": False}
        assert (await rebuilt.ticks("billing"))[3:] == ["missed", "missed", "unfinished"]
        assert (await rebuilt.harness.scheduler("billing")).run_count == 2

        await rebuilt.harness.delete("JobScheduler", "billing")
        await rebuilt.resync()
        assert "billing" not in await rebuilt.waiting()


@rule("8.9")
async def test_waiting_scheduler_fires_if_it_is_retained_and_can_be_deleted(original, tmp_path):
    await original.apply(with_spec(SCHEDULER, deletionPolicy="Retain"))
    async with site(tmp_path, await original.back_up()) as rebuilt:
        await rebuilt.resume()
        await rebuilt.advance(MINUTE_MS)
        assert await rebuilt.waiting() == {"billing": True}
        assert await rebuilt.ticks("billing") == ["unfinished"]
        request = scheduler_service_pb2.DeleteSchedulerRequest(name="billing")
        assert (await rebuilt.admin.delete_scheduler(request)).deleted


@rule("8.2")
async def test_every_tick_of_a_suspended_schedule_has_a_record(original, tmp_path):
    await original.apply(with_spec(SCHEDULER, suspend=True))
    await original.advance(MINUTE_MS)
    async with site(tmp_path, await original.back_up(), after_ms=2 * MINUTE_MS) as rebuilt:
        await rebuilt.advance(MINUTE_MS)
        await rebuilt.apply(SCHEDULER)
        assert await rebuilt.ticks("billing") == ["skipped", "unknown", "unknown", "skipped"]


def suspended_status(place):
    status = place.harness.status("JobScheduler", "billing")
    return conditions.find(status, "Suspended")["status"]


@rule("8.9")
@pytest.mark.parametrize("obstacle", ["missing template", "rejected", "rejected and retained"])
async def test_suspension_of_a_new_resource_counts_although_it_cannot_be_applied(
    original, tmp_path, obstacle
):
    flow = {"templateRef": {"name": "refund"}}
    scheduler = in_git("JobScheduler", "billing", everySeconds=60, flow=flow)
    if obstacle == "rejected and retained":
        scheduler = with_spec(scheduler, deletionPolicy="Retain")
    await original.apply(TEMPLATE, scheduler)
    async with site(tmp_path, await original.back_up()) as rebuilt:
        suspended = with_spec(scheduler, suspend=True)
        if obstacle != "missing template":
            await rebuilt.apply(TEMPLATE)
            suspended = with_spec(suspended, flow=flow | {"params": {"unknown": "1"}})
        suspended["metadata"]["uid"] = "recreated"
        await rebuilt.harness.apply("JobScheduler", suspended)
        await rebuilt.resync()
        await rebuilt.resume()
        await rebuilt.advance(2 * MINUTE_MS + 1_000)
        shown = suspended_status(rebuilt)

        await rebuilt.harness.apply("JobScheduler", suspended | {"spec": scheduler["spec"]})
        await rebuilt.harness.apply("FlowTemplate", copy.deepcopy(TEMPLATE))
        await rebuilt.resync()
        await rebuilt.advance(MINUTE_MS)
        assert await rebuilt.ticks("billing") == ["skipped", "skipped", "unfinished"]
        assert shown == "True"


@rule("8.9")
async def test_suspension_of_a_rejected_resource_counts_again_after_a_restore(original):
    await original.apply(SCHEDULER)
    backup = await original.back_up()
    rejected = with_spec(SCHEDULER, suspend=True, jobTemplate=JOB | {"queue": "not a name"})
    await original.harness.apply("JobScheduler", rejected)
    assert original.harness.reason("JobScheduler", "billing", "Ready") == "InvalidSpec"
    await restore_in_place(original, backup)
    await original.advance(2 * MINUTE_MS)
    await original.harness.apply("JobScheduler", copy.deepcopy(SCHEDULER))
    await original.advance(1)
    assert await original.ticks("billing") == ["skipped", "skipped"]


@rule("8.9")
async def test_new_resource_that_is_not_suspended_catches_up_once_it_is_applied(original, tmp_path):
    flow = {"templateRef": {"name": "refund"}}
    scheduler = in_git("JobScheduler", "billing", everySeconds=60, flow=flow)
    await original.apply(TEMPLATE, scheduler)
    async with site(tmp_path, await original.back_up()) as rebuilt:
        await rebuilt.apply(scheduler)
        await rebuilt.resume()
        await rebuilt.advance(2 * MINUTE_MS + 1_000)
        await rebuilt.apply(TEMPLATE)
        await rebuilt.advance(1)
        assert await rebuilt.ticks("billing") == ["missed", "unfinished"]


async def test_restored_pool_keeps_the_handlers_and_jobs_of_a_waiting_scheduler(original, tmp_path):
    job = {"http": {"url": "https://billing.test/charge"}}
    await original.apply(with_spec(SCHEDULER, jobTemplate=job))
    await original.advance(MINUTE_MS)
    (pool,) = [body for key, body in original.harness.api.objects.items() if key[0] == "WorkerPool"]
    async with site(tmp_path, await original.back_up()) as rebuilt:
        await rebuilt.apply({"kind": "WorkerPool"} | pool)
        live = rebuilt.harness.api.get("WorkerPool", pool["metadata"]["name"])
        assert live["spec"]["handlers"] == pool["spec"]["handlers"]
        assert await rebuilt.ticks("billing") == ["unfinished"]


async def restore_in_place(place, backup, **request):
    """Do the work of the restore pod, and return the Broker's status once the restore has ended."""
    cluster = place.cluster
    cluster.request(**request)
    await cluster.until("Restoring")
    await cluster.step()
    arguments = cluster.api.get("Pod", POD)["spec"]["containers"][0]["args"]
    place.harness.clock.advance(1_000)
    await place.serve(backup, hold="--hold" in arguments)
    cluster.end_pod(0)
    for _ in range(8):
        await cluster.step()
        await place.harness.settle(within_s=2)
        if cluster.restore["phase"] == "Completed":
            return await cluster.step()
    raise AssertionError(cluster.restore)


@rule("8.9")
@pytest.mark.parametrize(("is_suspended", "run_count"), [(True, 0), (False, 1)])
async def test_restored_copy_of_a_paused_scheduler_fires_only_if_it_is_not_suspended(
    original, is_suspended, run_count
):
    await original.apply(SCHEDULER)
    backup = await original.back_up()
    paused = copy.deepcopy(with_spec(SCHEDULER, suspend=is_suspended))
    paused["metadata"]["annotations"]["anvilmq.io/reconcile"] = "paused"
    await original.harness.apply("JobScheduler", paused)
    await restore_in_place(original, backup)
    await original.advance(MINUTE_MS)
    assert (await original.harness.scheduler("billing")).run_count == run_count


@rule("8.7")
@pytest.mark.parametrize("source", ["request", "backup"])
async def test_operator_does_not_end_a_hold_that_it_did_not_add(original, source):
    backup = await original.back_up()
    if source == "backup":
        await original.serve(backup)
        backup = await original.back_up()
    status = await restore_in_place(original, backup, hold=source == "request")
    assert status["reason"] == "RestoreHeld"
    assert await original.is_held()


@pytest.mark.parametrize(("schema", "has_hold"), [(22, False), (23, True)])
async def test_restore_adds_a_hold_only_if_the_image_has_holds(harness, schema, has_hold):
    cluster = Cluster(harness)
    cluster.serve("first", schema_version=schema)
    await cluster.start()
    cluster.request()
    await cluster.until("Restoring")
    await cluster.step()
    assert ("--hold" in cluster.api.get("Pod", POD)["spec"]["containers"][0]["args"]) == has_hold


async def test_new_database_gets_the_definitions_at_once(original):
    pipeline = in_git(
        "JobScheduler", "daily", everySeconds=60, flow={"templateRef": {"name": "refund"}}
    )
    await original.apply(pipeline, TEMPLATE)
    await original.serve()
    await original.cluster.step()
    await original.harness.settle(within_s=10)  # The scheduler was sent before its template.
    assert await original.waiting() == {"daily": False, "refund": False}


@rule("8.9")
async def test_jobs_of_a_waiting_scheduler_stay_if_the_first_lookup_of_it_fails(original, tmp_path):
    job = {"http": {"url": "https://billing.test/charge"}}
    await original.apply(with_spec(SCHEDULER, jobTemplate=job))
    await original.advance(MINUTE_MS)
    pool = original.harness.api.get("WorkerPool", "anvilmq-runner")
    async with site(tmp_path, await original.back_up()) as rebuilt:
        rebuilt.harness.api.put("WorkerPool", copy.deepcopy(pool))
        rebuilt.harness.link.failures["ListDefinitions"] = [errors.Unavailable("down")]
        await rebuilt.harness.ctx.managed_pools.sync("shop")
        assert await rebuilt.ticks("billing") == ["unfinished"]


@rule("8.7")
async def test_restore_applies_a_suspension_before_it_ends_its_own_hold(original):
    await original.apply(SCHEDULER)
    backup = await original.back_up()
    await original.harness.apply("JobScheduler", with_spec(SCHEDULER, suspend=True))
    paused = copy.deepcopy(QUEUE)
    paused["metadata"]["annotations"]["anvilmq.io/reconcile"] = "paused"
    rejected = in_git("JobScheduler", "broken", schedule="never", jobTemplate=JOB)
    orphaned = in_git("JobScheduler", "early", everySeconds=60, flow={"templateRef": {"name": "x"}})
    await original.apply(paused, rejected, orphaned)
    calls = original.harness.link.calls
    calls.clear()

    status = await restore_in_place(original, backup)
    assert "restoreHoldTime" not in status
    assert not await original.is_held()
    assert (await original.harness.scheduler("billing")).spec.suspended
    order = [calls.index(name) for name in ("UpsertScheduler", "ResumeBroker", "CreateBackup")]
    assert order == sorted(order)
