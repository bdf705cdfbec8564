"""After a container is killed for memory, memoryGrowth gives its next attempt more."""

import copy

import pytest

from anvilmq import JobFailed, fixed
from anvilmq_manifests.specs import MemoryGrowth
from anvilmq_operator.pools import RunnerConfig
from anvilmq_pods import attempt
from anvilmq_pods.handlers import Handler, Pool
from anvilmq_proto.v1 import job_service_pb2 as jobs
from tests.e2e.processes.operator_ import runner_rig
from tests.e2e.processes.operator_.runner_rig import WAIT

broker, rig = runner_rig.broker, runner_rig.rig
OUT_OF_MEMORY = {"exitCode": 137, "reason": "OOMKilled"}
SMALL = {"requests": {"memory": "32Mi", "cpu": "1"}, "limits": {"memory": "64Mi"}}
GROWTH = MemoryGrowth(max="200Mi")
AT_ONCE = fixed("1ms")


def runner(rig, resources=SMALL, growth=GROWTH):
    container = {"name": "main", "image": "example", "resources": resources}
    handler = Handler("work", {"spec": {"containers": [container]}}, memory_growth=growth)
    return rig.running(RunnerConfig(Pool("shop", "batch", "uid"), (rig.queue,), 4, (handler,)))


def resources_of(job):
    return job["spec"]["template"]["spec"]["containers"][0]["resources"]


def end(rig, job, terminated, defaulted=None):
    """Fail the Job's pod. `defaulted` are the resources that a LimitRange gave to it."""
    name = job["metadata"]["name"]
    spec = copy.deepcopy(job["spec"]["template"]["spec"])
    if defaulted:
        spec["containers"][0]["resources"] = defaulted
    labels = job["metadata"]["labels"] | {attempt.JOB_NAME: name}
    statuses = [{"name": "main", "state": {"terminated": terminated}}]
    pod = {
        "metadata": {"name": f"{name}-pod", "labels": labels},
        "spec": spec,
        "status": {"phase": "Failed", "containerStatuses": statuses},
    }
    rig.api.put("Pod", pod)
    rig.api.put("Job", job | {"status": {"conditions": [{"type": "Failed", "status": "True"}]}})


async def test_memory_grows_across_a_restart_of_the_runner_and_stops_at_the_maximum(rig):
    async with runner(rig):
        handle = await rig.add(None, max_attempts=4, backoff=AT_ONCE)
        end(rig, first := await rig.next_job(), OUT_OF_MEMORY)
        second = await rig.next_job(first)
    end(rig, second, OUT_OF_MEMORY)
    async with runner(rig):
        end(rig, third := await rig.next_job(first, second), OUT_OF_MEMORY)
        end(rig, fourth := await rig.next_job(first, second, third), OUT_OF_MEMORY)
        with pytest.raises(JobFailed) as raised:
            await handle.result(timeout=WAIT)
    assert [resources_of(job) for job in (first, second, third, fourth)] == [
        SMALL,
        {"requests": {"memory": "64Mi", "cpu": "1"}, "limits": {"memory": "128Mi"}},
        {"requests": {"memory": "100Mi", "cpu": "1"}, "limits": {"memory": "200Mi"}},
        {"requests": {"memory": "100Mi", "cpu": "1"}, "limits": {"memory": "200Mi"}},
    ]
    assert "container main had 200Mi, and memoryGrowth.max allows no more" in str(raised.value)


async def test_each_attempt_records_the_memory_that_it_had(rig):
    async with runner(rig):
        handle = await rig.add(None, backoff=AT_ONCE)
        end(rig, first := await rig.next_job(), OUT_OF_MEMORY)
        rig.complete(await rig.next_job(first), "")
        await handle.result(timeout=WAIT)
    request = jobs.GetJobRequest(job_id=handle.id, view="JOB_VIEW_FULL")
    stored = (await rig.app.client.call(jobs.GetJobResponse, request)).job
    assert "container main had 64Mi, and a retry gets 128Mi" in stored.attempts[0].error.message
    assert (
        "memoryGrowth gave container main a memory request of 64Mi and a limit of 128Mi; "
        "to avoid the failed attempts, set that in the manifest"
    ) in await rig.log(handle)


@pytest.mark.parametrize("terminated", [{"exitCode": 1}, {"exitCode": 137, "reason": "Error"}])
async def test_other_failure_neither_raises_nor_lowers_the_memory(rig, terminated):
    async with runner(rig):
        await rig.add(None, max_attempts=4, backoff=AT_ONCE)
        end(rig, first := await rig.next_job(), terminated)
        end(rig, second := await rig.next_job(first), OUT_OF_MEMORY)
        end(rig, third := await rig.next_job(first, second), terminated)
        fourth = await rig.next_job(first, second, third)
    limits = [resources_of(job)["limits"]["memory"] for job in (first, second, third, fourth)]
    assert limits == ["64Mi", "64Mi", "128Mi", "128Mi"]


async def test_pod_without_the_option_keeps_its_memory(rig):
    async with runner(rig, growth=None):
        await rig.add(None, backoff=AT_ONCE)
        end(rig, first := await rig.next_job(), OUT_OF_MEMORY)
        assert resources_of(await rig.next_job(first)) == SMALL


async def test_memory_that_a_limit_range_supplied_grows(rig):
    async with runner(rig, resources={}):
        await rig.add(None, backoff=AT_ONCE)
        end(rig, first := await rig.next_job(), OUT_OF_MEMORY, defaulted=SMALL)
        assert resources_of(await rig.next_job(first)) == {
            "requests": {"memory": "64Mi"},
            "limits": {"memory": "128Mi"},
        }


async def test_manual_retry_keeps_the_growth_and_the_next_job_does_not(rig):
    async with runner(rig):
        handle = await rig.add(None, max_attempts=1)
        end(rig, first := await rig.next_job(), OUT_OF_MEMORY)
        with pytest.raises(JobFailed):
            await handle.result(timeout=WAIT)
        await handle.retry()
        retried = await rig.next_job(first)
        await rig.add(None)
        other = await rig.next_job(first, retried)
    assert resources_of(retried)["limits"] == {"memory": "128Mi"}
    assert resources_of(other) == SMALL


async def test_pod_that_cannot_be_created_names_the_growth(rig):
    async with runner(rig):
        handle = await rig.add(None, backoff=AT_ONCE)
        end(rig, first := await rig.next_job(), OUT_OF_MEMORY)
        second = await rig.next_job(first)
        cause = "maximum memory usage per Container is 100Mi, but limit is 128Mi"
        event = {
            "metadata": {"name": "refused"},
            "involvedObject": {"uid": second["metadata"]["uid"]},
            "type": "Warning",
            "message": cause,
        }
        rig.api.put("Event", event)
        message = await rig.until_blocked(handle, "PodNotStarting")
    assert message == (
        f"the pod cannot start yet: {cause}; memoryGrowth gave container main a memory request "
        "of 64Mi and a limit of 128Mi; if that is too much, lower memoryGrowth.max"
    )
