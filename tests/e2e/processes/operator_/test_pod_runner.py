"""The pod runner with a real broker, and an API server that fails on request. The tests play the
Job controller.
"""

import asyncio
import itertools
import json

import pytest

from anvilmq import Anvil, JobFailed, exponential, fixed
from anvilmq._worker import dispatcher
from anvilmq_operator.pools import RunnerConfig
from anvilmq_operator.runner import program
from anvilmq_operator.settings import Access
from anvilmq_pods import attempt
from anvilmq_pods.handlers import Handler, PodHistory, Pool
from tests.e2e.processes.operator_ import runner_rig
from tests.e2e.processes.operator_.runner_rig import (
    LONG_AGO,
    RUNNING,
    SOON,
    TEMPLATE,
    WAIT,
    handle_is,
)
from tests.support.broker_process import BrokerProcess
from tests.support.rules import rule
from tests.support.waiting import until

broker, rig = runner_rig.broker, runner_rig.rig


async def test_api_server_outage_uses_no_attempt_and_is_logged(rig):
    rig.api.fail(503, "etcd is unavailable", times=3, method="POST", kind="Job")
    rig.api.fail(409, "the quota was modified", method="POST", kind="Job")
    async with rig.runner():
        handle = await rig.add(None, max_attempts=1)
        (job,) = await until(rig.jobs)
        rig.api.fail(500, times=3, method="GET", kind="Job", name=job["metadata"]["name"])
        rig.complete(job, '{"rows": 3}')
        assert await handle.result(timeout=WAIT) == {"rows": 3}
    assert "waiting for the Kubernetes API: 503" in (await rig.log(handle))[0]


@pytest.mark.parametrize(
    ("code", "message"),
    [
        (403, "exceeded quota: jobs"),
        (422, "policy denied request"),
        (500, "failed calling webhook"),
    ],
)
async def test_refused_job_is_reported_and_created_later_without_using_an_attempt(
    rig, code, message
):
    rig.api.fail(code, message, times=100_000, method="POST", kind="Job")
    async with rig.runner(active_deadline_seconds=600):
        handle = await rig.add(None, max_attempts=1)
        assert message in await rig.until_blocked(handle, "JobRefused")
        rig.api.stop_failing()
        job = await rig.next_job()
        assert job["spec"]["activeDeadlineSeconds"] == 600
        await rig.until_blocked(handle, "")
        rig.complete(job, "done")
        assert await handle.result(timeout=WAIT) == "done"


@pytest.mark.parametrize(
    ("code", "options", "error"),
    [
        (422, {}, "Kubernetes rejected the request: no"),
        (403, {"start_timeout_seconds": 1}, "did not start within 1 seconds: no"),
    ],
)
async def test_invalid_job_fails_at_once_and_a_refused_one_at_its_limit(rig, code, options, error):
    rig.api.fail(code, "no", times=100_000, method="POST", kind="Job")
    async with rig.runner(**options):
        with pytest.raises(JobFailed, match=error):
            await (await rig.add(None, max_attempts=1)).result(timeout=WAIT)


async def test_quota_of_jobs_names_the_finished_jobs_that_count_toward_it(rig):
    rig.api.job_quota = 1
    async with rig.runner(pod_history=PodHistory()):
        first = await rig.add(None)
        rig.complete(job := await rig.next_job(), "done")
        await first.result(timeout=WAIT)
        await until(lambda: job["metadata"]["labels"].get("anvilmq.io/reported"))
        message = await rig.until_blocked(await rig.add(None), "JobRefused")
    assert message.endswith(
        "to remove them, run: kubectl delete jobs -l anvilmq.io/reported -n shop"
    )


async def test_disrupted_pod_is_replaced_after_it_stops_whatever_its_exit_code_but_only_so_often(
    rig,
):
    async with rig.runner(max_disruptions=1):
        handle = await rig.add(None, max_attempts=1)
        first = await rig.next_job()
        rig.set_pod(first, "Running", RUNNING, deletionTimestamp=SOON)
        await rig.until_blocked(handle, "PodTerminating")
        assert len(rig.jobs()) == 1
        rig.complete(first, "half done")
        second = await rig.next_job(first)
        await until(lambda: rig.jobs() == [second])
        rig.set_pod(second, "Running", RUNNING, deletionTimestamp=LONG_AGO)
        with pytest.raises(JobFailed, match="was deleted before it finished"):
            await handle.result(timeout=WAIT)


async def test_retry_waits_for_the_pod_of_a_deleted_job(rig):
    async with rig.runner():
        handle = await rig.add(None)
        first = await rig.next_job()
        rig.api.drop("Job", first["metadata"]["name"])
        rig.set_pod(first, "Running", RUNNING)
        await rig.until_blocked(handle, "PodTerminating")
        assert not rig.jobs()
        rig.set_pod(first, "Failed", {"terminated": {"exitCode": 137}})
        assert (await rig.next_job())["metadata"]["labels"][attempt.ATTEMPT] == "2"


@pytest.mark.parametrize(
    ("policy", "deadline", "waits"),
    [("allow", SOON, False), ("forbid", SOON, True), ("forbid", LONG_AGO, False)],
)
async def test_next_run_waits_only_for_a_pod_that_it_must_not_overlap_and_that_is_not_lost(
    rig, policy, deadline, waits
):
    await rig.app.schedule(
        rig.queue,
        rig.app.ref(rig.queue, "work").spec(None),
        cron="@manual",
        concurrency_policy=policy,
    )
    async with rig.runner():
        cancelled = await rig.app.trigger(rig.queue)
        first = await rig.next_job()
        await cancelled.cancel()
        await until(lambda: not rig.jobs())
        rig.set_pod(first, "Running", RUNNING, deletionTimestamp=deadline)
        handle = await rig.app.trigger(rig.queue)
        if waits:
            await rig.until_blocked(handle, "PodTerminating")
        else:
            assert (await rig.next_job())["metadata"]["labels"]["anvilmq.io/handler"] == "work"


async def test_deadline_covers_all_attempts(rig):
    async with rig.runner(active_deadline_seconds=600):
        handle = await rig.add(
            None, max_attempts=5, backoff=exponential("400s", max="1h", jitter=0)
        )
        first = await rig.next_job()
        assert 500 < first["spec"]["activeDeadlineSeconds"] <= 600
        rig.fail(first)
        await until(lambda: handle_is(handle, "delayed"))
        await handle.promote()
        rig.fail(await rig.next_job(first))
        with pytest.raises(
            JobFailed, match="no retry fits into the deadline of 600 seconds: container main"
        ):
            await handle.result(timeout=WAIT)


async def test_only_the_latest_failed_job_is_kept_and_it_has_no_ttl(rig):
    async with rig.runner(pod_history=PodHistory(succeeded=0, failed=1)):
        handle = await rig.add(None, backoff=fixed("0"))
        seen = []
        for finish in (rig.fail, rig.fail, lambda job: rig.complete(job, "done")):
            seen.append(await rig.next_job(*seen))
            finish(seen[-1])
        await handle.result(timeout=WAIT)
        await until(
            lambda: (
                [item["metadata"]["name"] for item in rig.jobs()] == [seen[1]["metadata"]["name"]]
            )
        )
    assert "ttlSecondsAfterFinished" not in rig.jobs()[0]["spec"]


async def test_result_comes_from_the_templates_first_container_after_a_proxy_is_injected(rig):
    async with rig.runner():
        handle = await rig.add(None)
        job = await rig.next_job()
        rig.complete(job, "done")
        pod = rig.api.get("Pod", f"{job['metadata']['name']}-pod")
        pod["spec"] = {"containers": [{"name": "proxy"}, *pod["spec"]["containers"]]}
        assert await handle.result(timeout=WAIT) == "done"


async def test_bound_handler_does_not_serve_the_pools_other_queues(rig, broker, tmp_path):
    queues = (rig.queue, f"{rig.queue}-other")
    config = RunnerConfig(
        Pool("shop", "batch", "uid"), queues, 4, (Handler("work", TEMPLATE, queues=queues[:1]),)
    )
    access = Access(rig.api.url, tmp_path / "token", tmp_path / "ca.crt")
    async with Anvil(broker.url) as app, program.running(app, config, access):
        handle = await rig.app.ref(queues[1], "work").add(None)
        await until(lambda: handle_is(handle, "delayed"))
    assert not rig.jobs()


async def test_job_without_a_pod_fails_with_its_warning_event_and_is_deleted(rig):
    async with rig.runner(start_timeout_seconds=3):
        handle = await rig.add(None, max_attempts=1)
        (job,) = await until(rig.jobs)
        event = {
            "involvedObject": {"uid": job["metadata"]["uid"]},
            "type": "Warning",
            "message": "exceeded quota: cpu",
        }
        rig.api.put("Event", {"metadata": {"name": "denied"}, **event})
        with pytest.raises(JobFailed, match="did not start within 3 seconds: exceeded quota: cpu"):
            await handle.result(timeout=WAIT)
        await until(lambda: not rig.jobs())
    assert "Foreground" in [body.get("propagationPolicy") for body in rig.api.bodies if body]


async def test_finished_job_is_kept_until_the_next_runner_has_reported_it(rig):
    lines = [f"2027-01-15T07:00:00.00000000{number}Z line {number}\n" for number in (1, 2)]

    async def has_first_line():
        return "line 1" in await rig.log(handle)

    async with rig.runner():
        handle = await rig.add(None, max_attempts=1)
        (job,) = await until(rig.jobs)
        rig.api.pod_log = lines[0] + "failed to create fsnotify watcher"
        rig.set_pod(job, "Running", {"running": {}})
        await until(has_first_line)
    assert await handle.state() == "waiting"
    rig.api.pod_log = "".join(lines)
    rig.complete(job, "done\n")

    queue = rig.app.queue(rig.queue)
    await queue.pause()
    async with rig.runner():
        rig.api.forget()
        await until(lambda: [str(call) for call in rig.api.calls].count("GET Job") > 3)
        assert "ttlSecondsAfterFinished" not in rig.jobs()[0]["spec"]
        await queue.resume()
        assert await handle.result(timeout=WAIT) == "done"
        await until(lambda: rig.jobs()[0]["spec"].get("ttlSecondsAfterFinished") == 600)
    assert "POST Job" not in rig.api.writes()
    pod = f"{job['metadata']['name']}-pod"
    assert await rig.log(handle) == [
        f"running in pod {pod}",
        "line 1",
        f"resuming pod {pod}",
        "line 2",
    ]


async def test_timed_out_attempt_is_deleted_before_the_retry_is_created(rig):
    async with rig.runner(attempt_timeout_seconds=2, max_attempts=2):
        with pytest.raises(JobFailed):
            await (await rig.add(None)).result(timeout=WAIT)
        await until(lambda: not rig.jobs())
    methods = [call.method for call in rig.api.calls if call.is_write]
    assert [method for method, _ in itertools.groupby(methods)] == [
        "POST",
        "DELETE",
        "POST",
        "DELETE",
    ]


async def test_runner_that_stops_during_a_broker_restart_releases_its_job_instead_of_stalling(
    rig, broker, monkeypatch
):
    monkeypatch.setattr(dispatcher, "FINAL_ACK_TIMEOUT_S", 1)
    async with rig.runner() as (worker, stop):
        handle = await rig.add(None, lease="10m")
        await until(rig.jobs)
        await asyncio.to_thread(broker.stop)
        await until(lambda: not worker.ready)
        stop()
        await asyncio.sleep(dispatcher.FINAL_ACK_TIMEOUT_S * 2)
        await asyncio.to_thread(broker.start)
    assert await handle.state() == "waiting"


@rule("1.24")
async def test_pod_gets_no_restart_grace_period_and_still_completes(rig, tmp_path):
    with BrokerProcess(tmp_path, settings={"ANVILMQ_RESTART_GRACE": "5m"}) as own_broker:
        async with Anvil(own_broker.url) as app:
            own_rig = runner_rig.Rig(rig.api, app, own_broker.url, rig.queue, tmp_path)
            async with own_rig.runner():
                handle = await own_rig.add(None, max_attempts=1)
                job = await own_rig.next_job()
                await asyncio.to_thread(own_broker.stop)
                (line,) = [
                    line
                    for line in own_broker.log.read_text().splitlines()
                    if "restart_grace_stored" in line
                ]
                assert json.loads(line)["workers"] == 0
                assert json.loads(line)["leases"] == 0
                await asyncio.to_thread(own_broker.start)
                own_rig.complete(job, "1")
                assert await handle.result(timeout=WAIT) == 1
