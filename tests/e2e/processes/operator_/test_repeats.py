"""The runner neither repeats nor removes a pod after a lost response or a refused request."""

import copy
from unittest import mock

import pytest
from aiohttp import web

from anvilmq import JobFailed, errors, fixed
from anvilmq_operator.runner import cleanup, pod_attempt
from anvilmq_operator.runner.cleanup import Cleaner
from anvilmq_operator.runner.workspaces import StepWorkspace
from anvilmq_pods import attempt, dependencies
from anvilmq_pods.handlers import MANAGED_POOL
from anvilmq_proto.v1.worker_service_pb2 import ReportProgressRequest
from tests.e2e.processes.operator_ import pipeline_rig, runner_rig
from tests.e2e.processes.operator_.pipeline_rig import CLAIM, SMALL, claim_name, pod_spec, step
from tests.e2e.processes.operator_.runner_rig import (
    LONG_AGO,
    RUNNING,
    SOON,
    TEMPLATE,
    WAIT,
    handle_is,
)
from tests.support.waiting import until

broker, rig, pipelines = runner_rig.broker, runner_rig.rig, pipeline_rig.pipelines
KILLED = {"terminated": {"exitCode": 137}}


def job_names(rig):
    return [job["metadata"]["name"] for job in rig.jobs()]


def unreadable_jobs():
    """Make the runner's token appear to lack access to every job."""
    return mock.patch.object(Cleaner, "fetch", side_effect=errors.PermissionDenied("no access"))


async def test_job_whose_creation_was_not_confirmed_is_adopted(rig, monkeypatch):
    handle_request = rig.api.handle

    def lose_first_response(method, *request):
        response = handle_request(method, *request)
        if method == "POST" and rig.api.writes() == ["POST Job"]:
            return web.Response(status=504)
        return response

    monkeypatch.setattr(rig.api, "handle", lose_first_response)
    async with rig.runner():
        handle = await rig.add(None, max_attempts=1)
        rig.complete(job := await rig.next_job(), "done")
        assert await handle.result(timeout=WAIT) == "done"
    assert job_names(rig) == [job["metadata"]["name"]]
    assert rig.api.writes().count("POST Job") == 2


async def test_job_that_expires_while_it_is_refused_gets_no_pod_and_no_retry(rig, monkeypatch):
    rig.api.job_quota = 0
    async with rig.runner():
        handle = await rig.add(None, max_attempts=3, expires_after="1h")
        await rig.until_blocked(handle, "JobRefused")
        later_ms = rig.clock.wall_ms() + 2 * 3_600_000
        monkeypatch.setattr(type(rig.clock), "wall_ms", lambda _: later_ms)
        with pytest.raises(JobFailed, match="expired before it could start"):
            await handle.result(timeout=WAIT)
    assert rig.jobs() == []


async def test_runner_that_cannot_read_its_job_starts_no_pod(rig):
    with unreadable_jobs():
        async with rig.runner():
            handle = await rig.add(None, max_attempts=1)
            with pytest.raises(JobFailed, match="the read and work scopes"):
                await handle.result(timeout=WAIT)
    assert rig.jobs() == []


async def test_sweep_keeps_a_users_copy_of_a_job(rig, pipelines):
    async with rig.runner():
        handle = await rig.add(None)
        job = copy.deepcopy(await rig.next_job())
        del job["metadata"]["labels"][attempt.JOB_ID]
        job["metadata"] |= {"name": "copy", "uid": "copy"}
        rig.api.put("Job", job)
        await handle.cancel()
        await until(lambda: job_names(rig), ["copy"])
        await pipelines.several_sweeps()
    assert job_names(rig) == ["copy"]


async def test_sweep_keeps_a_job_and_a_workspace_until_it_can_read_their_run(rig, pipelines):
    name = await pipelines.define(step("load"), workspace=SMALL | {"keepFailedSeconds": 0})
    async with pipelines.runner():
        run = await pipelines.start(name)
        await pipelines.next_job()
    await run.cancel()
    with unreadable_jobs():
        async with pipelines.runner():
            await pipelines.several_sweeps()
    assert len(rig.jobs()) == 2

    async with pipelines.runner():
        await until(lambda: not rig.jobs())


async def test_disrupted_pod_is_replaced_although_its_job_cannot_be_changed(rig):
    async with rig.runner():
        handle = await rig.add(None, max_attempts=1)
        first = await rig.next_job()
        name = first["metadata"]["name"]
        for method in ("PATCH", "DELETE"):
            rig.api.fail(403, "not allowed", times=100_000, method=method, kind="Job", name=name)
        rig.set_pod(first, "Failed", KILLED, deletionTimestamp=SOON)
        rig.complete(await rig.next_job(first), "done")
        assert await handle.result(timeout=WAIT) == "done"
    assert rig.api.writes().count("POST Job") == 2


async def test_disrupted_step_continues_on_its_claim_and_never_on_another(rig, pipelines):
    async with pipelines.runner():
        run = await pipelines.start(await pipelines.define(step("load"), workspace=SMALL))
        first = await pipelines.next_job()
        rig.set_pod(first, "Failed", KILLED, deletionTimestamp=SOON)
        second = await pipelines.next_job()
        assert pod_spec(second)["volumes"][-1] == pod_spec(first)["volumes"][-1]

        rig.set_pod(second, "Running", RUNNING, deletionTimestamp=SOON)
        await rig.until_blocked(pipeline_rig.handle_of(rig, second), "PodTerminating")
        rig.api.drop(CLAIM, claim_name(run))
        rig.set_pod(second, "Failed", KILLED, deletionTimestamp=SOON)
        with pytest.raises(JobFailed, match="was deleted before the pod started"):
            await run.result(timeout=WAIT)
    assert not rig.api.has(CLAIM, claim_name(run))


async def test_step_waits_for_a_handler_that_the_operator_has_yet_to_publish(rig, pipelines):
    name = await pipelines.define(step("load"), step("mail", "load"))
    pool = copy.deepcopy(rig.api.get("WorkerPool", MANAGED_POOL))
    published = pool["spec"]["handlers"]
    unpublished = [handler for handler in published if handler["name"] != f"{name}/mail"]
    async with pipelines.runner():
        run = await pipelines.start(name)
        load = await pipelines.next_job()
        rig.api.put("WorkerPool", pool | {"spec": {"handlers": unpublished}})
        rig.complete(load, "")
        mail = await pipeline_rig.step_in_state(pipelines, run, "mail", "JOB_STATE_DELAYED")
        rig.api.put("WorkerPool", pool | {"spec": {"handlers": published}})
        await mail.promote()
        await pipelines.complete_next()
        await run.result(timeout=WAIT)


async def test_disrupted_job_is_halted_after_an_outage_of_the_api_server(rig):
    async with rig.runner():
        await rig.add(None, max_attempts=1)
        job = await rig.next_job()
        rig.api.fail(503, times=2, method="PATCH", kind="Job")
        rig.set_pod(job, "Running", RUNNING, deletionTimestamp=SOON)
        await until(lambda: job["spec"].get("parallelism") == 0)


async def test_evicted_pod_that_exits_with_0_is_replaced(rig):
    async with rig.runner():
        handle = await rig.add(None, max_attempts=1)
        first = await rig.next_job()
        rig.set_pod(first, "Succeeded", {"terminated": {"exitCode": 0, "message": "half done"}})
        rig.api.get("Pod", f"{first['metadata']['name']}-pod")["status"]["conditions"] = [
            {"type": "Ready", "status": "False"},
            {"type": "DisruptionTarget", "status": "True", "reason": "TerminationByKubelet"},
        ]
        rig.complete(await rig.next_job(first), "done")
        assert await handle.result(timeout=WAIT) == "done"


async def test_job_that_fails_while_its_pod_is_terminating_is_replaced_only_afterwards(rig):
    failed = {"conditions": [{"type": "Failed", "status": "True"}], "terminating": 1}
    async with rig.runner():
        handle = await rig.add(None, max_attempts=1)
        first = await rig.next_job()
        rig.set_pod(first, "Running", RUNNING, deletionTimestamp=SOON)
        rig.api.put("Job", first | {"status": failed})
        await rig.until_blocked(handle, "PodTerminating")
        assert len(rig.jobs()) == 1
        rig.set_pod(first, "Failed", KILLED, deletionTimestamp=SOON)
        rig.complete(await rig.next_job(first), "done")
        assert await handle.result(timeout=WAIT) == "done"


@pytest.mark.parametrize("code", [503, 403])
async def test_failure_that_could_not_be_saved_at_once_is_not_taken_for_a_disruption(rig, code):
    async with rig.runner():
        handle = await rig.add(None, max_attempts=1)
        job = await rig.next_job()
        rig.api.fail(code, method="PATCH", kind="Job")
        rig.set_pod(job, "Failed", {"terminated": {"exitCode": 1}})
        saves = 2 if code == 503 else 1
        await until(lambda: rig.api.writes().count(f"PATCH Job/{job_names(rig)[0]}"), saves)
        rig.fail(job)
        rig.api.drop("Pod", f"{job['metadata']['name']}-pod")
        with pytest.raises(JobFailed, match="exited with code 1"):
            await handle.result(timeout=WAIT)
    assert rig.api.writes().count("POST Job") == 1


async def test_deadline_ends_a_job_although_kubernetes_does_not(rig, monkeypatch):
    # The runner ends the attempt this long after the deadline.
    monkeypatch.setattr(pod_attempt, "_DEADLINE_MARGIN_S", -600)
    async with rig.runner(active_deadline_seconds=600, attempt_timeout_seconds=3_600):
        handle = await rig.add(None, max_attempts=3)
        with pytest.raises(JobFailed, match="exceeded its deadline of 600 seconds"):
            await handle.result(timeout=WAIT)
        await until(lambda: not rig.jobs())
    assert rig.api.writes().count("POST Job") == 1


async def test_pod_whose_log_is_deleted_before_its_result_is_read_does_not_run_again(rig):
    rig.api.fail(404, times=100_000, subresource="log")
    async with rig.runner(result_from="LastLine"):
        handle = await rig.add(None, max_attempts=3)
        rig.complete(await rig.next_job(), "")
        await until(lambda: handle_is(handle, "completed"))
    assert rig.api.writes().count("POST Job") == 1


async def start_pod_and_stop_runner(rig):
    async with rig.runner():
        handle = await rig.add(None)
        job = await rig.next_job()
    await rig.app.queue(rig.queue).pause()
    return handle, job


async def test_job_from_before_a_restore_runs_until_its_job_is_cancelled(rig, pipelines):
    handle, job = await start_pod_and_stop_runner(rig)
    # The restored broker has yet to reach this attempt.
    job["metadata"]["labels"] |= {attempt.STORE_ID: "earlier", attempt.ATTEMPT: "2"}
    async with rig.runner():
        await until(rig.api.events, ["StoreReplaced"])
        await pipelines.several_sweeps()
        assert rig.jobs() == [job]
        await handle.cancel()
        await until(lambda: not rig.jobs())


async def test_sweep_repeats_a_deletion_that_failed(rig):
    handle, _ = await start_pod_and_stop_runner(rig)
    await handle.cancel()
    rig.api.fail(503, times=2, method="DELETE", kind="Job")
    async with rig.runner():
        await until(lambda: not rig.jobs())


async def test_step_that_is_added_outside_its_flow_gets_no_workspace_and_no_pod(rig, pipelines):
    name = await pipelines.define(step("load"), workspace=SMALL)
    async with pipelines.runner():
        handle = await rig.app.ref(f"flowtemplate-{name}", f"{name}/load").add(None)
        with pytest.raises(JobFailed, match="runs only in a flow"):
            await handle.result(timeout=WAIT)
    assert rig.jobs() == []


async def test_invalid_claim_fails_the_step_without_a_pod(rig, pipelines):
    rig.api.fail(422, "invalid class", times=100_000, method="POST", kind=CLAIM)
    async with pipelines.runner():
        run = await pipelines.start(await pipelines.define(step("load"), workspace=SMALL))
        with pytest.raises(JobFailed, match="Kubernetes rejected the workspace: invalid class"):
            await run.result(timeout=WAIT)
    assert job_names(rig) in ([], [claim_name(run)])


async def test_first_step_waits_for_a_claim_that_is_being_deleted(rig, pipelines):
    run = await pipelines.start(await pipelines.define(step("load"), workspace=SMALL))
    rig.api.put(CLAIM, {"metadata": {"name": claim_name(run), "deletionTimestamp": LONG_AGO}})
    async with pipelines.runner():
        load = await pipeline_rig.active_step(pipelines, run, "load")
        await rig.until_blocked(load, "WorkspaceNotReady")
        assert rig.jobs() == []
        rig.api.drop(CLAIM, claim_name(run))
        await pipelines.complete_next()
        await run.result(timeout=WAIT)


async def test_claim_is_created_once_although_its_owner_could_not_be_labelled(rig, pipelines):
    name = await pipelines.define(step("load"), workspace=SMALL)
    run = await pipelines.start(name)
    rig.api.fail(503, method="PATCH", kind="Job", name=claim_name(run))
    async with pipelines.runner():
        await pipelines.complete_next()
        await run.result(timeout=WAIT)
    assert rig.api.writes().count(f"POST {CLAIM}") == 1


@pytest.mark.parametrize(
    ("name", "fields"),
    [
        ("work/.removed-jobscheduler", {"pod": TEMPLATE}),
        ("work", {"http": {"url": "http://shop.invalid/", "headersFrom": {"secretName": "new"}}}),
    ],
    ids=["placeholder", "unmounted Secret"],
)
async def test_handler_that_must_not_run_returns_its_job_without_using_an_attempt(
    rig, pipelines, name, fields
):
    handler = {"name": name, "queues": [rig.queue], **fields}
    rig.api.put("WorkerPool", {"metadata": {"name": MANAGED_POOL}, "spec": {"handlers": [handler]}})
    async with pipelines.runner():
        handle = await rig.app.ref(rig.queue, name).add(None, max_attempts=1)
        await until(lambda: handle_is(handle, "delayed"))
    assert rig.jobs() == []


async def test_step_whose_dependencies_cannot_be_read_waits_for_every_terminating_pod(
    rig, pipelines
):
    name = await pipelines.define(step("load"), step("mail", "load"))
    with mock.patch.object(dependencies, "find_unsettled", return_value=None):
        async with pipelines.runner():
            run = await pipelines.start(name)
            load = await pipelines.next_job()
            earlier = {"metadata": load["metadata"] | {"name": "earlier"}}
            rig.set_pod(earlier, "Running", RUNNING, deletionTimestamp=SOON)
            rig.complete(load, "")
            mail = await pipeline_rig.active_step(pipelines, run, "mail")
            await rig.until_blocked(mail, "PodTerminating")
            rig.api.drop("Pod", "earlier-pod")
            await pipelines.complete_next()
            await run.result(timeout=WAIT)


async def test_step_starts_no_pod_if_it_cannot_record_its_workspace_in_its_loop(rig, pipelines):
    call = StepWorkspace._call

    async def deny_loop(workspace, response_type, request):
        if isinstance(request, ReportProgressRequest) and request.job_id != run.id:
            raise errors.PermissionDenied("no access")
        return await call(workspace, response_type, request)

    name = await pipelines.define(step("load", forEach=[1]), workspace=SMALL)
    run = await pipelines.start(name)
    with mock.patch.object(StepWorkspace, "_call", deny_loop):
        async with pipelines.runner():
            with pytest.raises(JobFailed, match="the read and work scopes"):
                await run.result(timeout=WAIT)
    assert job_names(rig) == [claim_name(run)]


async def test_retry_leaves_the_failed_job_of_the_previous_attempt_to_the_history(rig, monkeypatch):
    monkeypatch.setattr(cleanup, "SWEEP_S", 600)
    monkeypatch.setattr(Cleaner, "sweep_soon", lambda _: None)
    async with rig.runner():
        await rig.add(None, backoff=fixed("0"))
        rig.fail(first := await rig.next_job())
        await rig.next_job(first)
        assert len(rig.jobs()) == 2


async def test_retried_step_gets_a_new_claim_although_its_earlier_job_remains(rig, pipelines):
    async with pipelines.runner():
        run = await pipelines.start(await pipelines.define(step("load"), workspace=SMALL))
        first = await pipelines.next_job()
        name = first["metadata"]["name"]
        for method in ("PATCH", "DELETE"):
            rig.api.fail(403, "not allowed", times=100_000, method=method, kind="Job", name=name)
        rig.fail(first)
        with pytest.raises(JobFailed):
            await run.result(timeout=WAIT)
        lost = rig.api.drop(CLAIM, claim_name(run))
        await pipelines.retry(run)
        await pipelines.next_job()
        assert pipelines.claim(run)["metadata"]["uid"] != lost["metadata"]["uid"]
        assert rig.api.has("Job", name)


async def test_step_gets_its_workspace_although_the_dry_run_fails(rig, pipelines, monkeypatch):
    handle_request = rig.api.handle

    def fail_dry_runs(method, path, query, *request):
        if "dryRun" in query:
            return web.Response(status=503)
        return handle_request(method, path, query, *request)

    monkeypatch.setattr(rig.api, "handle", fail_dry_runs)
    async with pipelines.runner():
        run = await pipelines.start(await pipelines.define(step("load"), workspace=SMALL))
        await pipelines.complete_next()
        await run.result(timeout=WAIT)
    assert rig.api.writes().count(f"POST {CLAIM}") == 1
