"""The requests that the runner saves by using watches and shared reads, and the reads that it must
not save.
"""

import asyncio
import json

import pytest

from anvilmq import JobFailed, errors
from anvilmq_operator.runner import (
    cleanup,
    cluster,
    pod_attempt,
    start_reports,
    watches,
)
from anvilmq_pods import attempt, predecessors
from anvilmq_pods.handlers import PodHistory
from anvilmq_proto.v1 import job_service_pb2
from anvilmq_proto.v1 import scheduler_service_pb2 as schedulers
from tests.e2e.processes.operator_ import pipeline_rig, runner_rig
from tests.e2e.processes.operator_.pipeline_rig import SMALL, active_step, handle_of, step
from tests.e2e.processes.operator_.runner_rig import RUNNING, SOON, WAIT
from tests.support.waiting import until

broker, rig, pipelines = runner_rig.broker, runner_rig.rig, pipeline_rig.pipelines
SUCCEEDED = {"terminated": {"exitCode": 0, "message": "done"}}


@pytest.fixture
def no_checks(rig, monkeypatch):
    """Leave the watches as the only source of changes."""
    monkeypatch.setattr(watches, "CHECK_S", 600)


def reads(rig, kind, *, by_name):
    calls = (
        call
        for call in rig.api.calls
        if (call.method, call.kind, call.subresource) == ("GET", kind, "")
    )
    return [call.name for call in calls if bool(call.name) == by_name]


async def running_job(rig, **options):
    """Add a job, and return its handle and its Job once the runner has seen the pod run."""
    known = rig.jobs()
    handle = await rig.add(None, **options)
    job = await rig.next_job(*known)
    rig.set_pod(job, "Running", RUNNING)
    await until(lambda: rig.log(handle))
    return handle, job


async def test_pod_that_succeeds_is_read_once_and_its_job_never(rig, no_checks, monkeypatch):
    monkeypatch.setattr(pod_attempt, "RECHECK_S", 0.01)
    async with rig.runner():
        await until(lambda: rig.api.opened_watches == 2)
        handle, job = await running_job(rig)
        rig.api.forget()
        await until(lambda: len(reads(rig, "Job", by_name=False)) > 5)
        rig.set_pod(job, "Succeeded", SUCCEEDED)
        assert await handle.result(timeout=WAIT) == "done"
    assert (len(reads(rig, "Pod", by_name=False)), reads(rig, "Job", by_name=True)) == (1, [])


async def test_success_that_only_the_watch_reports_is_not_an_outcome(rig, no_checks):
    async with rig.runner(max_disruptions=0):
        handle, job = await running_job(rig, max_attempts=1)
        rig.api.fail(503, times=100_000, method="GET", kind="Pod", subresource="")
        rig.set_pod(job, "Succeeded", SUCCEEDED)
        await rig.until_blocked(handle, "KubernetesUnavailable")
        rig.api.get("Pod", f"{job['metadata']['name']}-pod")["metadata"]["deletionTimestamp"] = SOON
        rig.api.stop_failing()
        with pytest.raises(JobFailed, match="was deleted before it finished"):
            await handle.result(timeout=WAIT)


async def test_start_timeout_is_decided_by_a_fresh_read(rig, no_checks):
    async with rig.runner(start_timeout_seconds=2):
        await until(lambda: rig.api.opened_watches == 2)
        rig.api.silent_watches = 2
        handle = await rig.add(None, max_attempts=1)
        rig.complete(await rig.next_job(), "done")
        assert await handle.result(timeout=WAIT) == "done"


async def test_silent_watch_is_noticed_and_replaced(rig):
    async with rig.runner():
        handle, job = await running_job(rig)
        rig.api.silent_watches = opened = rig.api.opened_watches
        rig.complete(job, "done")
        assert await handle.result(timeout=WAIT) == "done"
        await until(lambda: rig.api.opened_watches > opened)


async def test_outage_of_the_api_server_is_reported_while_a_pod_runs(rig):
    async with rig.runner():
        handle, job = await running_job(rig, max_attempts=1)
        rig.api.fail(403, "forbidden", times=100_000, method="GET")
        assert "forbidden" in await rig.until_blocked(handle, "KubernetesUnavailable")
        rig.api.stop_failing()
        await rig.until_blocked(handle, "")
        rig.complete(job, "done")
        assert await handle.result(timeout=WAIT) == "done"
    assert not [write for write in rig.api.writes() if write.startswith("DELETE")]


async def test_items_that_start_together_share_their_reads(pipelines, rig, no_checks, monkeypatch):
    monkeypatch.setattr(start_reports, "RECHECK_S", 600)
    monkeypatch.setattr(cluster, "POOL_INTERVAL_S", 1)
    name = await pipelines.define(step("each", forEach=list(range(10))), workspace=SMALL)
    await rig.app.queue(f"flowtemplate-{name}").pause()
    await pipelines.start(name)
    async with pipelines.runner():
        await rig.app.queue(f"flowtemplate-{name}").resume()
        for _ in range(10):
            await pipelines.next_job()
        # Without sharing, each item would read the template twice, and the claim once.
        assert len(reads(rig, "FlowTemplate", by_name=True)) < 10
        assert len(reads(rig, "PersistentVolumeClaim", by_name=True)) < 10


async def test_batch_of_finished_jobs_labels_only_those_that_stay(rig):
    async with rig.runner(pod_history=PodHistory(succeeded=1)):
        handles, jobs = zip(*[await running_job(rig) for _ in range(4)], strict=True)
        for job in jobs:
            rig.set_pod(job, "Succeeded", SUCCEEDED)
        await asyncio.gather(*(handle.result(timeout=WAIT) for handle in handles))
        rig.api.forget()
        for job in jobs:
            rig.complete(job, "done")
        await until(lambda: len(rig.jobs()) == 1)
    *older, newest = (job["metadata"]["name"] for job in jobs)
    assert sorted(rig.api.writes()) == [
        *(f"DELETE Job/{name}" for name in older),
        f"PATCH Job/{newest}",
    ]


async def test_job_that_fails_after_its_pod_has_succeeded_is_retired_by_a_sweep(rig, monkeypatch):
    monkeypatch.setattr(cleanup, "COMPLETION_S", 0.2)
    async with rig.runner():
        handle, job = await running_job(rig)
        rig.set_pod(job, "Succeeded", SUCCEEDED)
        await handle.result(timeout=WAIT)
        rig.api.put("Job", job | {"status": {"conditions": [{"type": "Failed", "status": "True"}]}})
        await until(lambda: job["metadata"]["labels"].get(attempt.OUTCOME) == "failed")


async def test_job_that_a_previous_runner_left_is_read_once_while_it_waits_to_be_completed(rig):
    async with rig.runner():
        handle, job = await running_job(rig)
        rig.set_pod(job, "Succeeded", SUCCEEDED)
        await handle.result(timeout=WAIT)
    rig.api.forget()
    async with rig.runner():
        await until(
            lambda: reads(rig, "Job", by_name=True) and len(reads(rig, "Job", by_name=False)) > 10
        )
        assert len(reads(rig, "Job", by_name=True)) == 1
        rig.complete(job, "done")
        await until(lambda: attempt.REPORTED in job["metadata"]["labels"])


async def test_job_that_is_being_deleted_is_not_deleted_again_or_counted_as_kept(rig):
    async with rig.runner(pod_history=PodHistory(succeeded=1)):
        handle, job = await running_job(rig)
        labels = job["metadata"]["labels"] | {
            attempt.REPORTED: "true",
            attempt.OUTCOME: "succeeded",
        }
        rig.api.put(
            "Job", {"metadata": {"name": "z-newer", "labels": labels, "deletionTimestamp": SOON}}
        )
        rig.complete(job, "done")
        await handle.result(timeout=WAIT)
        await until(lambda: attempt.REPORTED in job["metadata"]["labels"])
        rig.api.forget()
        await until(lambda: len(rig.api.calls) > 5)
    assert len(rig.jobs()) == 2


async def schedule(pipelines, name):
    spec = {
        "schedule": {"cron": "@manual"},
        "flow": {"template": name},
        "concurrency_policy": "CONCURRENCY_POLICY_FORBID",
    }
    request = schedulers.UpsertSchedulerRequest(scheduler={"name": name, "spec": spec})
    await pipelines.call(schedulers.UpsertSchedulerResponse, request)


async def test_item_of_a_narrow_scheduled_loop_waits_for_the_pod_of_an_earlier_item(pipelines, rig):
    await schedule(
        pipelines, name := await pipelines.define(step("each", forEach=[1, 2], parallelism=1))
    )
    async with pipelines.runner():
        run = await rig.app.trigger(name)
        first = await pipelines.next_job()
        rig.set_pod(first, "Running", RUNNING, deletionTimestamp=SOON)
        request = job_service_pb2.DeleteJobRequest(job_id=handle_of(rig, first).id, force=True)
        await pipelines.call(job_service_pb2.DeleteJobResponse, request)
        await rig.until_blocked(await active_step(pipelines, run, "each"), "PodTerminating")
        await until(lambda: not rig.jobs())


async def test_items_of_a_wide_scheduled_loop_do_not_ask_the_broker_about_each_other(
    pipelines, rig, monkeypatch
):
    monkeypatch.setattr(predecessors, "WIDE_LOOP", 2)
    asked, has_ended = [], cleanup.Cleaner._has_ended

    async def record(self, metadata):
        asked.append(metadata["name"])
        return await has_ended(self, metadata)

    monkeypatch.setattr(cleanup.Cleaner, "_has_ended", record)
    await schedule(
        pipelines, name := await pipelines.define(step("each", forEach=[1, 2, 3], parallelism=2))
    )
    async with pipelines.runner():
        await rig.app.trigger(name)
        first, second = await pipelines.next_job(), await pipelines.next_job()
        assert attempt.SCHEDULER_HASH in first["metadata"]["labels"]
        rig.set_pod(first, "Running", RUNNING)
        rig.complete(second, "")
        await pipelines.next_job()
        # A runner that is stopping no longer follows the first item, so its sweep may ask about it.
        assert not [
            asked_about
            for asked_about in asked
            if asked_about.startswith(first["metadata"]["name"])
        ]


async def test_pods_that_start_slowly_share_a_list_of_warnings(rig, monkeypatch):
    monkeypatch.setattr(start_reports, "SLOW_START_S", 0.5)
    selectors, serve = [], rig.api._list

    def record(kind, namespace, params):
        selectors.extend([params["fieldSelector"]] if kind == "Event" else [])
        return serve(kind, namespace, params)

    monkeypatch.setattr(rig.api, "_list", record)
    async with rig.runner():
        for handle in [await rig.add(None) for _ in range(3)]:
            await rig.until_blocked(handle, "PodNotStarting")
    # Each failed item of a loop leaves one of these Events, so the list would otherwise grow with
    # the loop.
    assert set(selectors) == {
        "type=Warning,reason!=BackoffLimitExceeded,reason!=PodFailurePolicy,reason!=DeadlineExceeded"
    }


async def test_copied_log_confirms_the_last_line(rig, no_checks):
    rig.api.pod_log = "2027-01-15T07:00:00.000000001Z 7\n"
    tails, serve = [], rig.api._log
    rig.api._log = lambda params: tails.extend(params.keys() & {"tailLines"}) or serve(params)

    async def is_copied():
        return "7" in await rig.log(handle)

    async with rig.runner(result_from="LastLine"):
        handle, job = await running_job(rig)
        await until(is_copied)
        rig.complete(job, "")
        assert await handle.result(timeout=WAIT) == 7
    assert len(tails) == 1


async def test_copied_log_that_ends_without_a_newline_does_not_confirm_the_line_before(
    rig, no_checks
):
    first = "2027-01-15T07:00:00.000000001Z 1\n"
    rig.api.pod_log = first + "2027-01-15T07:00:00.000000002Z 2"
    truncated, serve = [first], rig.api._log

    def truncate_once(params):
        rig.api.pod_log_tail = truncated.pop() if truncated and "tailLines" in params else ""
        return serve(params)

    async def is_copied():
        return "2" in await rig.log(handle)

    rig.api._log = truncate_once
    async with rig.runner(result_from="LastLine"):
        handle, job = await running_job(rig)
        await until(is_copied)
        rig.complete(job, "")
        assert await handle.result(timeout=WAIT) == 2


async def test_sweep_retires_the_jobs_that_it_found_before_the_broker_failed(rig, monkeypatch):
    async with rig.runner():
        handles, (good, bad) = zip(*[await running_job(rig) for _ in range(2)], strict=True)
    for handle, job in zip(handles, (good, bad), strict=True):
        await handle.cancel()
        rig.fail(job)
    fetch = cleanup.Cleaner.fetch

    async def fail_for_one(self, job_id):
        if job_id == handles[1].id:
            await asyncio.sleep(0.5)
            raise errors.Unavailable("the broker is down")
        return await fetch(self, job_id)

    monkeypatch.setattr(cleanup.Cleaner, "fetch", fail_for_one)
    async with rig.runner():
        await until(lambda: attempt.REPORTED in good["metadata"]["labels"])


async def test_deletion_that_the_watch_reports_ends_the_attempt(rig, no_checks, monkeypatch):
    watch = rig.api._watch
    deleted = []

    async def watch_with_deletions(kind, *arguments):
        async for line in watch(kind, *arguments):
            if kind == "Job" and deleted:
                event = {"type": "DELETED", "object": rig.api.drop("Job", deleted.pop())}
                yield json.dumps(event).encode() + b"\n"
            else:
                yield line

    monkeypatch.setattr(rig.api, "_watch", watch_with_deletions)
    async with rig.runner():
        handle, job = await running_job(rig, max_attempts=1)
        deleted.append(job["metadata"]["name"])
        rig.api.drop("Pod", f"{job['metadata']['name']}-pod")
        rig.api.put("Job", job)  # This wakes the watch.
        with pytest.raises(JobFailed, match="was deleted before it finished"):
            await handle.result(timeout=WAIT)


async def test_deletion_between_two_watches_ends_the_attempt(rig, no_checks):
    async with rig.runner():
        handle, job = await running_job(rig, max_attempts=1)
        rig.api.drop("Job", job["metadata"]["name"])
        rig.api.drop("Pod", f"{job['metadata']['name']}-pod")
        rig.api.close()
        with pytest.raises(JobFailed, match="was deleted before it finished"):
            await handle.result(timeout=WAIT)
