"""A database that outlives its cluster keeps its schedules until their resources return."""

import copy
import uuid
from contextlib import asynccontextmanager

import pytest

from anvilmq import errors
from anvilmq_proto.v1 import flow_template_service_pb2, queue_service_pb2, scheduler_service_pb2
from tests.support.rules import rule
from tests.unit.operator_ import runs
from tests.unit.operator_.harness import running
from tests.unit.operator_.restores.sites import Site, in_git, site

pytestmark = rule("8.9")

MINUTE_MS = 60_000
JOB = {"queue": "reports", "name": "pay"}
TEMPLATE = in_git("FlowTemplate", "refund", steps=[{"name": "pay", "job": JOB}])
SCHEDULER = in_git(
    "JobScheduler", "billing", everySeconds=60, jobTemplate={"queue": "billing", "name": "charge"}
)


@pytest.fixture
async def original(tmp_path):
    async with site(tmp_path) as started:
        yield started


@asynccontextmanager
async def new_cluster(original, directory, *, backup=None):
    """Start another operator and Broker on the intact database or a backup, before any resync."""
    await original.stop()
    async with running(directory) as harness:
        harness.clock.advance(original.harness.clock.wall_ms() - harness.clock.wall_ms())
        metadata = {"name": "default", "uid": str(uuid.uuid4())}
        harness.api.put("Broker", {"metadata": metadata, "spec": {}})
        place = Site(harness, directory)
        try:
            await place.serve(backup, data_dir=None if backup else original.data_dir)
            await harness.reconciler.resync.audit()
            yield place
        finally:
            await place.stop()


@pytest.mark.parametrize(("policy", "is_paused"), [("Retain", True), ("Delete", False)])
async def test_schedulers_and_templates_wait_but_queues_follow_their_deletion_policy(
    original, tmp_path, policy, is_paused
):
    mail = in_git("Queue", "mail", paused=True, deletionPolicy=policy)
    await original.apply(TEMPLATE, SCHEDULER, mail)
    await original.advance(MINUTE_MS)
    async with new_cluster(original, tmp_path) as place:
        await place.cluster.start()
        await place.resync()
        await place.advance(2 * MINUTE_MS + 1_000)
        assert await place.waiting() == {"billing": True, "refund": True}
        assert (await place.harness.scheduler("billing")).run_count == 1
        queue = await place.admin.get_queue(queue_service_pb2.GetQueueRequest(queue="mail"))
        assert queue.queue.config.paused is is_paused

        await place.apply(TEMPLATE, SCHEDULER)
        await place.advance(1)
        assert await place.ticks("billing") == ["unfinished", "missed", "unfinished"]

        await place.harness.delete("JobScheduler", "billing")
        await place.resync()
        assert await place.waiting() == {"refund": False}


@rule("8.8")
@pytest.mark.parametrize(("policy", "flow_count"), [("KeepOutcome", 1), ("RunAgain", 2), ("", 1)])
async def test_only_run_again_repeats_a_run(original, tmp_path, policy, flow_count):
    run = in_git("FlowRun", "run-1", templateRef={"name": "refund"})
    run["metadata"]["annotations"]["anvilmq.io/recreate-policy"] = policy
    await original.apply(TEMPLATE, run)
    await runs.work(original.admin, runs.COMPLETE)
    async with new_cluster(original, tmp_path) as place:
        await place.cluster.start()
        await place.resync()
        await place.apply(TEMPLATE, run)
        assert len(await place.flows()) == flow_count


async def declare_in_code(place):
    """Store the scheduler again without an owner, as an application would."""
    scheduler = {"name": "billing", "spec": (await place.harness.scheduler("billing")).spec}
    await place.admin.upsert_scheduler(
        scheduler_service_pb2.UpsertSchedulerRequest(scheduler=scheduler)
    )


async def test_application_takes_over_definitions_that_have_moved_into_its_code(original, tmp_path):
    await original.apply(TEMPLATE, SCHEDULER)
    async with new_cluster(original, tmp_path) as place:
        await place.cluster.start()
        await place.resync()
        await declare_in_code(place)
        request = flow_template_service_pb2.GetFlowTemplateRequest(name="refund")
        template = (await place.admin.get_flow_template(request)).template
        template.ClearField("owner")
        await place.admin.upsert_flow_template(
            flow_template_service_pb2.UpsertFlowTemplateRequest(template=template)
        )
        await place.resync()
        await place.advance(MINUTE_MS)
        assert await place.waiting() == {}
        assert await place.ticks("billing") == ["unfinished"]


async def test_retained_scheduler_can_be_suspended_until_its_resource_returns(original, tmp_path):
    retained = copy.deepcopy(SCHEDULER)
    retained["spec"]["deletionPolicy"] = "Retain"
    await original.apply(retained)
    request = scheduler_service_pb2.SetSchedulerSuspendedRequest(name="billing", suspended=True)
    async with new_cluster(original, tmp_path) as place:
        await place.cluster.start()
        await place.resync()
        await place.admin.set_scheduler_suspended(request)
        await place.advance(MINUTE_MS)
        assert (await place.harness.scheduler("billing")).run_count == 0

        await place.apply(retained)
        await place.advance(MINUTE_MS)
        assert (await place.harness.scheduler("billing")).run_count == 1
        with pytest.raises(errors.OwnedByCrd):
            await place.admin.set_scheduler_suspended(request)


async def test_application_cannot_take_over_a_scheduler_whose_resource_has_returned(
    original, tmp_path
):
    await original.apply(SCHEDULER)
    async with new_cluster(original, tmp_path) as place:
        await place.cluster.start()
        await place.resync()
        await place.apply(SCHEDULER)
        with pytest.raises(errors.OwnedByCrd):
            await declare_in_code(place)


async def test_application_cannot_take_over_a_scheduler_from_a_backup(original, tmp_path):
    await original.apply(SCHEDULER)
    async with site(tmp_path, await original.back_up()) as place:
        await place.resync()
        assert await place.waiting() == {"billing": True}
        with pytest.raises(errors.OwnedByCrd):
            await declare_in_code(place)


async def test_nothing_is_removed_until_the_database_is_claimed(original, tmp_path):
    await original.apply(SCHEDULER)
    async with new_cluster(original, tmp_path) as place:
        place.harness.link.failures["ClaimDatabase"] = [errors.StorageFull("full")] * 50
        await place.cluster.start()
        await place.resync()
        assert await place.waiting() == {"billing": False}
        place.harness.link.failures.clear()
        await place.resync()
        assert await place.waiting() == {"billing": True}


async def test_restored_pool_keeps_the_jobs_of_a_surviving_scheduler(original, tmp_path):
    job = {"http": {"url": "https://billing.test/charge"}}
    await original.apply(in_git("JobScheduler", "billing", everySeconds=60, jobTemplate=job))
    await original.advance(MINUTE_MS)
    pool = original.harness.api.get("WorkerPool", "anvilmq-runner")
    async with new_cluster(original, tmp_path) as place:
        await place.cluster.start()
        place.harness.api.put("WorkerPool", pool)
        await place.harness.ctx.managed_pools.sync("shop")
        assert await place.ticks("billing") == ["unfinished"]


async def recreate_scheduler(place, obstacle, **spec):
    """Create the resource before the broker is ready, in a form that cannot be applied."""
    scheduler = copy.deepcopy(SCHEDULER)
    scheduler["metadata"]["uid"] = "recreated"
    scheduler["spec"] |= spec
    if obstacle == "paused":
        scheduler["metadata"]["annotations"]["anvilmq.io/reconcile"] = "paused"
    else:
        scheduler["spec"]["jobTemplate"]["queue"] = "not a name"
    await place.harness.apply("JobScheduler", scheduler)
    await place.cluster.start()
    await place.resync()


@pytest.mark.parametrize("obstacle", ["paused", "rejected"])
@pytest.mark.parametrize(("suspend", "run_count"), [(False, 2), (True, 0)])
async def test_scheduler_whose_resource_cannot_be_applied_fires_unless_it_is_suspended(
    original, tmp_path, obstacle, suspend, run_count
):
    await original.apply(SCHEDULER)
    async with new_cluster(original, tmp_path) as place:
        await recreate_scheduler(place, obstacle, suspend=suspend)
        await place.advance(MINUTE_MS)
        await place.advance(MINUTE_MS)
        assert (await place.harness.scheduler("billing")).run_count == run_count


@pytest.mark.parametrize("obstacle", ["paused", "rejected"])
async def test_scheduler_from_a_backup_waits_if_its_resource_cannot_be_applied(
    original, tmp_path, obstacle
):
    await original.apply(SCHEDULER)
    async with new_cluster(original, tmp_path, backup=await original.back_up()) as place:
        await recreate_scheduler(place, obstacle)
        assert await place.waiting() == {"billing": True}
