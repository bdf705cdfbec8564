"""An attempt ends only when its pod has stopped, and no pod starts beside one that it follows."""

import pytest

from anvilmq import JobFailed
from anvilmq_operator.runner import cleanup, pod_attempt, stopping
from anvilmq_pods import attempt
from anvilmq_proto.v1 import flow_service_pb2 as flows
from anvilmq_proto.v1 import job_service_pb2 as jobs
from tests.e2e.processes.operator_ import pipeline_rig, runner_rig
from tests.e2e.processes.operator_.pipeline_rig import active_step, handle_of, step
from tests.e2e.processes.operator_.runner_rig import RUNNING, SOON, WAIT
from tests.support.waiting import until

broker, rig, pipelines = runner_rig.broker, runner_rig.rig, pipeline_rig.pipelines
KILLED = {"terminated": {"exitCode": 137}}
SECOND = {"name": "second", "creationTimestamp": SOON}
OUT_OF_TIME = {
    "conditions": [{"type": "FailureTarget", "status": "True", "reason": "DeadlineExceeded"}]
}


def is_halted(rig, job):
    return rig.api.get("Job", job["metadata"]["name"])["spec"].get("parallelism") == 0


async def test_deadline_is_reported_once_the_pod_has_stopped(rig):
    async with rig.runner():
        handle = await rig.add(None, max_attempts=1)
        job = await rig.next_job()
        rig.api.put("Job", job | {"status": OUT_OF_TIME})
        rig.set_pod(job, "Running", RUNNING, deletionTimestamp=SOON)
        await rig.until_blocked(handle, "PodTerminating")
        assert await handle.state() == "active"
        rig.set_pod(job, "Failed", KILLED, deletionTimestamp=SOON)
        with pytest.raises(JobFailed, match="the pod ran out of time"):
            await handle.result(timeout=WAIT)


async def test_failure_is_reported_after_the_grace_period_if_the_pod_does_not_stop(
    rig, monkeypatch
):
    # The default grace period is 30 seconds.
    monkeypatch.setattr(stopping, "REPORT_AFTER_S", -29.8)
    async with rig.runner(lost_pod_timeout_seconds=0):
        handle = await rig.add(None, max_attempts=1)
        job = await rig.next_job()
        rig.api.put("Job", job | {"status": OUT_OF_TIME})
        rig.set_pod(job, "Running", RUNNING, deletionTimestamp=SOON)
        with pytest.raises(JobFailed, match="the pod ran out of time"):
            await handle.result(timeout=WAIT)


async def test_runner_that_takes_over_reports_the_failure_for_which_the_pod_was_stopped(rig):
    async with rig.runner(start_timeout_seconds=2):
        handle = await rig.add(None, max_attempts=1)
        rig.set_pod(job := await rig.next_job(), "Pending", {})
        await rig.until_blocked(handle, "PodTerminating")
        assert is_halted(rig, job)
    rig.api.drop("Pod", f"{job['metadata']['name']}-pod")
    async with rig.runner():
        with pytest.raises(JobFailed, match="did not start within 2 seconds"):
            await handle.result(timeout=WAIT)


async def test_disrupted_job_starts_no_other_pod_and_is_replaced_by_the_next_runner(rig):
    async with rig.runner():
        await rig.add(None, max_attempts=1)
        rig.set_pod(first := await rig.next_job(), "Running", RUNNING, deletionTimestamp=SOON)
        await until(lambda: is_halted(rig, first))
    rig.api.drop("Pod", f"{first['metadata']['name']}-pod")
    async with rig.runner():
        labels = (await rig.next_job(first))["metadata"]["labels"]
    assert labels[attempt.REPLACEMENT] == "1"


async def test_success_of_a_second_pod_counts_once_the_first_has_stopped(rig):
    async with rig.runner():
        handle = await rig.add(None, max_attempts=1)
        rig.set_pod(job := await rig.next_job(), "Running", RUNNING, deletionTimestamp=SOON)
        await rig.until_blocked(handle, "PodTerminating")
        rig.set_pod(job, "Succeeded", {"terminated": {"exitCode": 0, "message": "done"}}, **SECOND)

        async def is_following_second():
            return "running in pod second" in await rig.log(handle)

        await until(is_following_second)
        assert await handle.state() == "active"
        rig.api.drop("Pod", f"{job['metadata']['name']}-pod")
        assert await handle.result(timeout=WAIT) == "done"
    assert rig.api.writes().count("POST Job") == 1


@pytest.mark.parametrize(
    ("phase", "exit_code", "state"), [("Succeeded", 0, "completed"), ("Failed", 1, "failed")]
)
async def test_second_pod_counts_if_it_appears_after_the_first_has_stopped(
    rig, monkeypatch, phase, exit_code, state
):
    drain_log = pod_attempt.PodAttempt._drain_log

    async def drain_log_as_the_job_controller_catches_up(self, timeout_s):
        monkeypatch.setattr(pod_attempt.PodAttempt, "_drain_log", drain_log)
        rig.set_pod(job, phase, {"terminated": {"exitCode": exit_code}}, **SECOND)
        await drain_log(self, timeout_s)

    monkeypatch.setattr(
        pod_attempt.PodAttempt, "_drain_log", drain_log_as_the_job_controller_catches_up
    )
    async with rig.runner():
        handle = await rig.add(None, max_attempts=1)
        job = await rig.next_job()
        rig.set_pod(job, "Failed", KILLED, deletionTimestamp=SOON)

        async def outcome():
            return "repeated" if rig.api.writes().count("POST Job") > 1 else await handle.state()

        assert await until(outcome, lambda value: value != "active") == state


@pytest.mark.parametrize("is_suspended", [True, False])
async def test_job_that_is_suspended_as_its_pod_succeeds_cannot_start_another(rig, is_suspended):
    async with rig.runner():
        handle = await rig.add(None, max_attempts=1)
        job = await rig.next_job()
    rig.api.put("Job", job | {"spec": job["spec"] | {"suspend": is_suspended}})
    rig.set_pod(job, "Succeeded", {"terminated": {"exitCode": 0, "message": "done"}})
    async with rig.runner():
        assert await handle.result(timeout=WAIT) == "done"
        assert is_halted(rig, job) == is_suspended


async def test_failure_is_recorded_while_no_attempt_follows_the_pod(rig, monkeypatch):
    monkeypatch.setattr(cleanup, "SWEEP_S", 600)
    async with rig.runner():
        handle = await rig.add(None, max_attempts=1)
        job = await rig.next_job()
    await rig.app.queue(rig.queue).pause()
    async with rig.runner():
        rig.fail(job)
        await until(lambda: attempt.FAILURE in job["metadata"].get("annotations", {}))
        rig.api.drop("Pod", f"{job['metadata']['name']}-pod")
        await rig.app.queue(rig.queue).resume()
        with pytest.raises(JobFailed, match="exited with code 1"):
            await handle.result(timeout=WAIT)


async def test_overloaded_api_server_is_asked_for_the_list_again_instead_of_for_each_job(rig):
    async with rig.runner():
        handle = await rig.add(None)
        rig.set_pod(await rig.next_job(), "Running", RUNNING)
        await until(lambda: rig.log(handle))
        rig.api.fail(429, times=100_000, method="GET", kind="Pod", subresource="")
        rig.api.forget()
        await until(lambda: [str(call) for call in rig.api.calls].count("GET Pod") > 3)
        assert not [
            line for line in await rig.log(handle) if "waiting for the Kubernetes API" in line
        ]
        rig.api.stop_failing()


async def outlive_lease(pipelines, rig, name):
    """Start a run, and end its first attempt in the broker while the pod is terminating."""
    async with pipelines.runner():
        run = await pipelines.start(name)
        rig.set_pod(first := await pipelines.next_job(), "Running", RUNNING, deletionTimestamp=SOON)
    await handle_of(rig, first).cancel()
    return run, first


@pytest.mark.parametrize(
    "form", ["direct", "indirect", "loop", "template", "enclosing loop", "done", "removed"]
)
async def test_step_waits_for_the_pod_of_a_dependency_that_has_ended(pipelines, rig, form):
    inner = await pipelines.define(step("migrate", optional=True))
    restore = step("restore", "migrate", runIf="Finished")
    steps = {
        "indirect": [
            step("migrate"),
            step("skipped", "migrate"),
            restore | {"dependsOn": ["skipped"]},
        ],
        "loop": [step("migrate", forEach=[1], maxFailures=1), restore],
        "template": [{"name": "migrate", "template": {"name": inner}}, restore],
        "enclosing loop": [step("migrate"), restore | {"forEach": [1]}],
        "done": [step("migrate"), step("restore", "migrate")],
        "removed": [step("migrate", forEach=[1], maxFailures=1), restore],
    }
    name = await pipelines.define(*steps.get(form, [step("migrate"), restore]))
    run, first = await outlive_lease(pipelines, rig, name)
    if form == "done":
        await pipelines.call(
            flows.RetryFlowResponse, flows.RetryFlowRequest(flow_id=run.id, done_step="migrate")
        )
    if form == "removed":
        await pipelines.call(
            jobs.DeleteJobResponse,
            jobs.DeleteJobRequest(job_id=handle_of(rig, first).id, force=True),
        )
    queue = rig.app.queue(f"flowtemplate-{name}")
    await queue.pause()
    async with pipelines.runner():
        await until(lambda: not rig.jobs())
        await queue.resume()
        await rig.until_blocked(await active_step(pipelines, run, "restore"), "PodTerminating")
        assert not rig.jobs()
        rig.set_pod(first, "Failed", KILLED, deletionTimestamp=SOON)
        assert (await pipelines.complete_next())["metadata"]["labels"][
            "anvilmq.io/step"
        ] == "restore"


async def test_wait_for_a_pod_that_has_lost_its_job_names_the_remedy(pipelines, rig):
    name = await pipelines.define(step("migrate"), step("restore", "migrate", runIf="Finished"))
    async with pipelines.runner():
        run = await pipelines.start(name)
        rig.set_pod(first := await pipelines.next_job(), "Running", RUNNING)
    rig.api.drop("Job", first["metadata"]["name"])
    await handle_of(rig, first).cancel()
    async with pipelines.runner():
        message = await rig.until_blocked(
            await active_step(pipelines, run, "restore"), "PodTerminating"
        )
    assert message.endswith(
        f"the runner cannot stop it; to stop it, run: kubectl delete pod {first['metadata']['name']}-pod -n shop"
    )


async def test_step_does_not_wait_for_a_pod_that_it_does_not_depend_on(pipelines, rig):
    approve = {"name": "approve", "signal": {}}
    name = await pipelines.define(step("migrate"), approve, step("report", "approve"))
    run, _ = await outlive_lease(pipelines, rig, name)
    async with pipelines.runner():
        request = flows.DecideApprovalRequest(job_id=run.id, step="approve", approve_json="true")
        await pipelines.call(flows.DecideApprovalResponse, request)
        assert (await pipelines.complete_next())["metadata"]["labels"][
            "anvilmq.io/step"
        ] == "report"


async def test_dependencies_that_have_succeeded_cost_no_request(pipelines, rig, monkeypatch):
    selectors, serve = [], rig.api._list

    def record(kind, namespace, params):
        selectors.append(params.get("labelSelector", ""))
        return serve(kind, namespace, params)

    monkeypatch.setattr(rig.api, "_list", record)
    name = await pipelines.define(
        step("a"), step("b", "a", forEach=[1], maxFailures=1), step("c", "b", runIf="Finished")
    )
    async with pipelines.runner():
        run = await pipelines.start(name)
        for _ in range(3):
            await pipelines.complete_next()
        await run.result(timeout=WAIT)
    assert not [
        selector
        for selector in selectors
        if attempt.JOB_ID in selector or attempt.FLOW_ID in selector
    ]
