"""Placeholders in the managed pool make the operator repeat the clean-up of removed handlers."""

from unittest.mock import AsyncMock, Mock

import pytest

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq_operator.controllers.pools.managed_pool import ManagedPools
from anvilmq_operator.controllers.pools.removed_handlers import RemovedHandlers
from anvilmq_pods.handlers import MANAGED_POOL
from anvilmq_proto.v1.flow_template_service_pb2 import RunFlowTemplateRequest
from anvilmq_proto.v1.job_service_pb2 import ListJobsRequest
from anvilmq_proto.v1.types_pb2 import JobState
from tests.unit.operator_.harness import NAMESPACE, make_scheduler

KIND = "FlowTemplate"
JOB = {"http": {"url": "http://shop/run"}}


async def apply(harness, *step_names):
    steps = [{"name": name, "job": JOB} for name in step_names]
    spec = {"updatePolicy": "AllRuns", "steps": steps}
    await harness.apply(KIND, {"metadata": {"name": "etl"}, "spec": spec})


async def remove_step_of_active_run(harness, error):
    """Remove the step `load` while the broker rejects every cancellation with `error`."""
    await harness.broker_ready()
    await apply(harness, "extract", "load")
    await Admin(harness.link._loopback).run_flow_template(RunFlowTemplateRequest(template="etl"))

    def reject(request):
        raise error

    harness.link.responses["CancelJob"] = reject
    await apply(harness, "extract")
    assert "CancelJob" in harness.link.calls


async def state(harness, step):
    request = ListJobsRequest(filter={"name": f"etl/{step}"})
    (job,) = (await Admin(harness.link._loopback).list_jobs(request)).jobs
    return JobState.Name(job.state)


def handler_names(harness):
    pool = harness.api.get("WorkerPool", MANAGED_POOL)
    return [item["name"] for item in pool["spec"]["handlers"]]


async def test_failed_cancellation_is_repeated_after_a_restart(harness):
    await remove_step_of_active_run(harness, errors.Unavailable("simulated outage"))
    harness.link.responses.clear()
    ctx = harness.ctx
    restarted = ManagedPools(
        ctx.settings, ctx.kube, ctx.brokers, ctx.registry, ctx.clock, ctx.events
    )
    await restarted.sync(NAMESPACE)
    assert await state(harness, "load") == "JOB_STATE_CANCELLED"
    assert handler_names(harness) == ["etl/extract"]


async def test_step_that_is_added_again_keeps_its_jobs(harness):
    await remove_step_of_active_run(harness, errors.Unavailable("simulated outage"))
    harness.link.responses.clear()
    await apply(harness, "extract", "load")
    await harness.ctx.managed_pools.sync(NAMESPACE)
    assert await state(harness, "load") == "JOB_STATE_WAITING"
    assert handler_names(harness) == ["etl/extract", "etl/load"]


@pytest.mark.parametrize("error_type", [errors.PermissionDenied, errors.Unimplemented])
async def test_permanent_error_does_not_affect_other_resources(harness, error_type):
    await remove_step_of_active_run(harness, error_type("refused"))
    await harness.apply("JobScheduler", make_scheduler(jobTemplate=JOB))
    await harness.ctx.managed_pools.sync(NAMESPACE)
    assert harness.reason("JobScheduler", "nightly") == "Applied"
    assert handler_names(harness) == ["etl/.load", "etl/extract", "nightly"]


async def test_scheduler_and_template_with_one_name_get_different_placeholders(monkeypatch):
    monkeypatch.setattr(RemovedHandlers, "clean_up", AsyncMock(return_value=False))
    pools = ManagedPools(Mock(), Mock(), Mock(), Mock(), Mock(), Mock())
    before = [
        {"name": "etl", "queues": ["jobs"], "owner": {"kind": "JobScheduler", "name": "etl"}},
        {"name": "etl/load", "queues": ["steps"], "owner": {"kind": "FlowTemplate", "name": "etl"}},
    ]
    placeholders = await pools._cancel_removed("shop", before, [], has_kube_access=True)
    assert [item["name"] for item in placeholders] == [
        "etl/.removed-jobscheduler",
        "etl/.removed-flowtemplate",
    ]
