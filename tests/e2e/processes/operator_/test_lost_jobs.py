"""A Job that is missing after a restore or a rebuild is created again."""

from unittest import mock

import pytest

from anvilmq import JobFailed
from anvilmq_operator.pools import RunnerConfig
from anvilmq_operator.runner import cleanup
from anvilmq_pods import attempt
from anvilmq_pods.handlers import Handler, Pool
from anvilmq_proto.v1 import system_service_pb2, worker_service_pb2
from tests.e2e.processes.operator_ import runner_rig
from tests.e2e.processes.operator_.runner_rig import RUNNING, TEMPLATE, WAIT
from tests.support.rules import rule
from tests.support.waiting import until

broker, rig = runner_rig.broker, runner_rig.rig

FAR_FUTURE_MS = 1 << 50


def runner(rig, pool_uid="uid", **options):
    handler = Handler("work", TEMPLATE, **options)
    return rig.running(RunnerConfig(Pool("shop", "batch", pool_uid), (rig.queue,), 4, (handler,)))


def restored(**fields):
    """Make the broker appear to have another database."""
    info = system_service_pb2.GetServerInfoResponse(store_id="restored", **fields)
    return mock.patch.object(cleanup.Cleaner, "server_info", return_value=info)


async def start_pod(rig, **options):
    """Return the handle and the Job of a pod that is still running after its runner has stopped."""
    async with runner(rig, **options):
        handle = await rig.add(None, max_attempts=1)
        job = await rig.next_job()
        rig.set_pod(job, "Running", RUNNING)
        await until(lambda: rig.log(handle))
    return handle, job


def lose(rig, job):
    rig.api.drop("Job", job["metadata"]["name"])
    rig.api.drop("Pod", f"{job['metadata']['name']}-pod")


async def set_progress(rig, handle, text):
    request = worker_service_pb2.ReportProgressRequest(
        job_id=handle.id, progress_json=text, without_lease=True
    )
    await rig.app.client.call(worker_service_pb2.ReportProgressResponse, request)


async def complete_new_job(rig, handle):
    job = await rig.next_job()
    assert job["metadata"]["labels"][attempt.ATTEMPT] == "1"
    rig.complete(job, "done")
    assert await handle.result(timeout=WAIT) == "done"
    return job


@rule("8.2")
async def test_job_that_is_missing_after_a_restore_runs_again_without_using_an_attempt(rig):
    handle, job = await start_pod(rig)
    lose(rig, job)
    with restored():
        async with runner(rig):
            await complete_new_job(rig, handle)
    assert any("is missing after a restore or a rebuild" in line for line in await rig.log(handle))


async def test_job_that_is_missing_after_a_rebuild_with_the_same_database_runs_again(rig):
    handle, job = await start_pod(rig)
    lose(rig, job)
    async with runner(rig, pool_uid="rebuilt"):
        await complete_new_job(rig, handle)


@rule("8.2")
async def test_job_from_an_older_runner_runs_again_and_gets_its_whole_deadline(rig):
    handle, job = await start_pod(rig)
    lose(rig, job)
    name = job["metadata"]["name"]
    await set_progress(rig, handle, f'{{"kubernetesJob": "{name}", "startedAtMs": 1}}')
    with restored(restore_origin={"restored_at_ms": FAR_FUTURE_MS}):
        async with runner(rig, active_deadline_seconds=600):
            created = await complete_new_job(rig, handle)
    assert created["spec"]["activeDeadlineSeconds"] == 600


async def test_job_that_is_deleted_without_a_restore_fails(rig):
    handle, job = await start_pod(rig)
    lose(rig, job)
    async with runner(rig):
        with pytest.raises(JobFailed, match="was deleted before it finished"):
            await handle.result(timeout=WAIT)


async def test_job_that_survives_a_restore_and_is_deleted_later_fails(rig):
    handle, job = await start_pod(rig)

    async def is_adopted():
        return any(line.startswith("resuming") for line in await rig.log(handle))

    with restored():
        async with runner(rig):
            await until(is_adopted)
        lose(rig, job)
        async with runner(rig):
            with pytest.raises(JobFailed, match="was deleted before it finished"):
                await handle.result(timeout=WAIT)


async def test_job_and_its_pod_are_excluded_from_veleros_backups(rig):
    _, job = await start_pod(rig)
    for metadata in (job["metadata"], job["spec"]["template"]["metadata"]):
        assert metadata["labels"]["velero.io/exclude-from-backup"] == "true"
