"""Handlers and workers are added and removed as their resources say, despite failed requests."""

import asyncio

import pytest

from anvilmq_operator import model
from anvilmq_operator.controllers.context import REMOVAL
from anvilmq_pods.handlers import MANAGED_POOL
from anvilmq_proto.v1 import job_service_pb2, scheduler_service_pb2, types_pb2
from anvilmq_proto.v1.flow_service_pb2 import ListFlowsRequest
from anvilmq_proto.v1.flow_template_service_pb2 import RunFlowTemplateRequest
from tests.support.waiting import until
from tests.unit.operator_.builders import pod
from tests.unit.operator_.harness import NAMESPACE, make_scheduler
from tests.unit.operator_.runs import resync

pytestmark = pytest.mark.usefixtures("admin")

NIGHTLY = ("JobScheduler", "nightly")
POD_STEPS = [{"name": "load", "job": {"pod": pod("v1")}}]
WORKERS = {"image": "registry.test/reports:1", "app": "shop:app"}
REQUEST = {"http": {"url": "http://shop/"}}


async def apply_pool(harness, queue, **spec):
    body = {"metadata": {"name": "own"}, "spec": {"queues": [queue], **WORKERS, **spec}}
    await harness.apply("WorkerPool", body)


async def apply_template(harness, steps, **spec):
    await harness.apply(
        "FlowTemplate", {"metadata": {"name": "etl"}, "spec": {"steps": steps, **spec}}
    )


async def job_state(admin, name):
    (job,) = (await admin.list_jobs(job_service_pb2.ListJobsRequest(filter={"name": name}))).jobs
    return types_pb2.JobState.Name(job.state).removeprefix("JOB_STATE_")


async def test_deleted_scheduler_leaves_its_jobs_to_a_pool_that_serves_its_queue(harness, admin):
    await apply_scheduler(harness)
    await admin.trigger_scheduler(scheduler_service_pb2.TriggerSchedulerRequest(name="nightly"))
    await apply_pool(harness, "cronjob-nightly")
    await harness.remove("JobScheduler", "nightly")
    assert not harness.api.has("WorkerPool", MANAGED_POOL)
    assert await job_state(admin, "nightly") == "WAITING"


async def test_removed_step_leaves_its_jobs_to_a_pool_that_serves_its_queue(harness, admin):
    steps = [{"name": "load", "job": REQUEST}, {"name": "mail", "job": REQUEST}]
    await apply_template(harness, steps)
    await admin.run_flow_template(RunFlowTemplateRequest(template="etl"))
    await apply_pool(harness, "flowtemplate-etl")
    await apply_template(harness, steps[:1])
    assert await job_state(admin, "etl/mail") == "WAITING"


@pytest.mark.parametrize(
    ("spec", "state"), [({"concurrency": {}}, "CANCELLED"), ({}, "WAITING")], ids=["slot", "none"]
)
async def test_deleted_template_cancels_other_steps_only_to_free_a_slot(
    harness, admin, spec, state
):
    steps = [
        {"name": "load", "job": {"pod": pod("v1")}},
        {"name": "mail", "job": {"queue": "mail", "name": "send"}},
    ]
    await apply_template(harness, steps, **spec)
    await admin.run_flow_template(RunFlowTemplateRequest(template="etl"))
    await harness.remove("FlowTemplate", "etl")
    assert await job_state(admin, "etl/load") == "CANCELLED"
    assert await job_state(admin, "send") == state


async def test_paused_pool_keeps_its_workers_until_it_is_resumed(harness):
    def replicas():
        return harness.api.get("Deployment", "anvilmq-pool-own")["spec"]["replicas"]

    await apply_pool(harness, "reports", replicas={"min": 1, "max": 1})
    pool = harness.api.get("WorkerPool", "own")
    pool["metadata"]["annotations"] = {"anvilmq.io/reconcile": "paused"}
    pool["spec"]["replicas"] = {"min": 3, "max": 3}
    await harness.converge("WorkerPool", "own")
    assert replicas() == 1
    assert harness.reason("WorkerPool", "own", "Reconciling") == "Paused"

    del pool["metadata"]["annotations"]
    await harness.converge("WorkerPool", "own")
    assert replicas() == 3


async def test_pool_that_is_being_deleted_does_not_get_its_workers_back(harness):
    await apply_pool(harness, "reports")
    harness.api.get("WorkerPool", "own")["metadata"]["deletionTimestamp"] = "2027-01-15T08:00:00Z"
    harness.api.drop("Deployment", "anvilmq-pool-own")
    await harness.converge("WorkerPool", "own")
    assert not harness.api.has("Deployment", "anvilmq-pool-own")


def pooled_handlers(harness):
    handlers = harness.api.get("WorkerPool", MANAGED_POOL)["spec"]["handlers"]
    return [handler["name"] for handler in handlers]


async def apply_scheduler(harness):
    await harness.apply("JobScheduler", make_scheduler(jobTemplate={"pod": pod("v1")}))


@pytest.mark.parametrize(
    ("code", "method", "kind", "reason"),
    [
        (503, "POST", "Pod", ""),
        (503, "PATCH", "WorkerPool", ""),
        (403, "PATCH", "WorkerPool", "RequestDenied"),
    ],
)
async def test_scheduler_is_ready_only_once_the_runner_has_its_pod(
    harness, code, method, kind, reason
):
    harness.api.fail(code, method=method, kind=kind, times=100)
    await apply_scheduler(harness)
    assert harness.reason(*NIGHTLY) == reason

    harness.api.stop_failing()
    await resync(harness)
    await harness.settle(within_s=60)
    assert harness.reason(*NIGHTLY) == "Applied"
    assert pooled_handlers(harness) == ["nightly"]


async def test_full_quota_does_not_reject_a_scheduler_or_a_pool(harness):
    harness.api.fail(403, "exceeded quota", method="POST", kind="Pod", times=100)
    await apply_scheduler(harness)
    assert harness.reason(*NIGHTLY) == "Applied"
    assert "problem" not in harness.status(*NIGHTLY)

    spec = {"queues": ["reports"], "handlers": [{"name": "dump", "pod": pod("v1")}]}
    await harness.apply("WorkerPool", {"metadata": {"name": "own"}, "spec": spec})
    assert harness.reason("WorkerPool", "own", "Stalled") == "OK"


async def test_schedulers_that_share_a_write_all_reach_the_runner(harness, monkeypatch):
    names = ["a", "b", "c"]
    arrived = []
    write = harness.ctx.kube.apply
    publish = harness.ctx.managed_pools.publish

    async def note_arrival(resource):
        arrived.append(resource.key.name)
        await publish(resource)

    async def write_once_all_have_arrived(manifest):
        await until(lambda: len(arrived), 3)
        return await write(manifest)

    monkeypatch.setattr(harness.ctx.kube, "apply", write_once_all_have_arrived)
    monkeypatch.setattr(harness.ctx.managed_pools, "publish", note_arrival)
    for name in names:
        harness.api.put("JobScheduler", make_scheduler(name, jobTemplate=REQUEST))
    keys = [model.Key("JobScheduler", NAMESPACE, name) for name in names]
    await asyncio.gather(*map(harness.work, keys))
    assert pooled_handlers(harness) == names
    assert harness.api.writes().count(f"PATCH WorkerPool/{MANAGED_POOL}") == 2


async def test_users_pool_with_the_runners_name_is_not_deleted(harness):
    spec = {"queues": ["reports"], **WORKERS}
    await harness.apply("WorkerPool", {"metadata": {"name": MANAGED_POOL}, "spec": spec})
    await harness.apply("JobScheduler", make_scheduler())
    await resync(harness)
    assert harness.reason(*NIGHTLY) == "Applied"
    assert harness.api.get("WorkerPool", MANAGED_POOL)["spec"] == spec


async def test_runner_is_removed_with_its_last_scheduler_if_there_is_no_broker(harness):
    await apply_scheduler(harness)
    await harness.delete("Broker", "default")
    await harness.delete(*NIGHTLY)
    harness.link.is_down = True
    await harness.ctx.managed_pools.sync(NAMESPACE)
    assert not harness.api.has("WorkerPool", MANAGED_POOL)


async def test_deleted_scheduler_has_every_page_of_its_jobs_cancelled(harness, admin):
    await apply_scheduler(harness)
    spec = types_pb2.JobSpec(queue="cronjob-nightly", name="nightly")
    await admin.add_job_bulk(job_service_pb2.AddJobBulkRequest(jobs=[spec] * 3))
    forward = harness.link.unary

    async def with_small_pages(endpoint, method, request, timeout_s):
        if isinstance(request, job_service_pb2.CancelJobsRequest):
            request.limit = 1
        return await forward(endpoint, method, request, timeout_s)

    harness.link.unary = with_small_pages
    await harness.remove(*NIGHTLY)
    jobs = (await admin.list_jobs(job_service_pb2.ListJobsRequest())).jobs
    assert [job.state for job in jobs] == [types_pb2.JOB_STATE_CANCELLED] * 3


async def test_deleted_template_has_its_jobs_cancelled_outside_its_own_flows(harness, admin):
    await apply_template(harness, POD_STEPS)
    spec = types_pb2.JobSpec(queue="flowtemplate-etl", name="etl/load")
    await admin.add_job_bulk(job_service_pb2.AddJobBulkRequest(jobs=[spec]))
    await harness.remove("FlowTemplate", "etl")
    assert await job_state(admin, "etl/load") == "CANCELLED"


@pytest.mark.parametrize(
    ("policy", "code", "reason"),
    [("NewRuns", 403, "RequestDenied"), ("NewRuns", 503, ""), ("AllRuns", 403, "Applied")],
)
async def test_template_that_pins_its_runs_is_not_applied_without_its_revision(
    harness, policy, code, reason
):
    harness.api.fail(code, kind="ControllerRevision", times=100)
    await apply_template(harness, POD_STEPS, updatePolicy=policy)
    assert harness.reason("FlowTemplate", "etl") == reason
    assert ("UpsertFlowTemplate" in harness.link.calls) == (reason == "Applied")


async def test_current_revision_is_kept_if_it_has_lost_its_owner(harness):
    await apply_template(harness, POD_STEPS, updatePolicy="NewRuns")
    (revision,) = [item async for item in harness.ctx.kube.list("ControllerRevision", NAMESPACE)]
    name = revision["metadata"]["name"]
    del harness.api.get("ControllerRevision", name)["metadata"]["ownerReferences"]
    del harness.api.get("FlowTemplate", "etl")["status"]
    await harness.converge("FlowTemplate", "etl")
    assert f"DELETE ControllerRevision/{name}" not in harness.api.writes()


@pytest.mark.parametrize(("code", "reason"), [(403, "RequestDenied"), (503, "")])
async def test_pool_gets_its_workers_once_its_deployment_is_accepted(harness, code, reason):
    harness.api.fail(code, method="PATCH", kind="Deployment", times=100)
    await apply_pool(harness, "reports")
    assert harness.reason("WorkerPool", "own") == reason

    harness.api.stop_failing()
    await harness.settle(within_s=60)
    assert harness.api.has("Deployment", "anvilmq-pool-own")


async def test_pool_gets_no_workers_before_the_brokers_secret_exists(harness):
    harness.api.drop("Secret", "anvilmq-binding")
    await apply_pool(harness, "reports")
    assert harness.reason("WorkerPool", "own") == "BrokerNotReady"
    assert not harness.api.has("Deployment", "anvilmq-pool-own")


async def test_failed_dry_run_does_not_make_a_pools_template_invalid(harness):
    harness.api.fail(503, method="POST", kind="Pod", times=100)
    spec = {"queues": ["reports"], "handlers": [{"name": "dump", "pod": pod("v1")}]}
    await harness.apply("WorkerPool", {"metadata": {"name": "own"}, "spec": spec})
    assert harness.reason("WorkerPool", "own") == ""

    harness.api.stop_failing()
    await harness.settle(within_s=60)
    assert harness.reason("WorkerPool", "own", "Stalled") == "OK"


async def test_template_is_ready_only_once_its_restored_revisions_have_been_looked_up(harness):
    harness.api.fail(503, method="GET", kind="ControllerRevision", times=100)
    await apply_template(harness, POD_STEPS)
    assert harness.reason("FlowTemplate", "etl") == ""

    harness.api.stop_failing()
    await harness.settle(within_s=60)
    assert harness.reason("FlowTemplate", "etl") == "Applied"


async def test_deleted_template_frees_its_slots_although_a_listed_flow_has_ended(harness, admin):
    steps = [*POD_STEPS, {"name": "mail", "job": {"queue": "mail", "name": "send"}}]
    await apply_template(harness, steps, concurrency={})
    ended = await admin.run_flow_template(RunFlowTemplateRequest(template="etl"))
    harness.link.responses["ListFlows"] = listed = await admin.list_flows(ListFlowsRequest())
    await admin.delete_job(job_service_pb2.DeleteJobRequest(job_id=ended.flow_id))
    await admin.run_flow_template(RunFlowTemplateRequest(template="etl"))
    listed.roots.extend((await admin.list_flows(ListFlowsRequest())).roots)
    await harness.remove("FlowTemplate", "etl")
    assert await job_state(admin, "send") == "CANCELLED"


async def test_removal_that_was_queued_twice_spares_a_recreated_scheduler(harness):
    await apply_scheduler(harness)
    removal = model.Key(REMOVAL, NAMESPACE, harness.api.get(*NIGHTLY)["metadata"]["uid"])
    await harness.remove(*NIGHTLY)
    await apply_scheduler(harness)
    await harness.work(removal)
    assert [definition.name for definition in await harness.definitions()] == ["nightly"]
    assert removal not in harness.waiting()
