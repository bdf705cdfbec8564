"""The results of pods, with a real broker and a fake API server. The tests play the kubelet and the
Job controller.
"""

import asyncio
import json

import pytest

from anvilmq import Job, JobFailed, Worker, errors
from anvilmq_operator.runner import cleanup, pod_results
from anvilmq_pods import attempt
from tests.e2e.processes.operator_ import runner_rig
from tests.e2e.processes.operator_.runner_rig import WAIT
from tests.support.waiting import until

broker, rig = runner_rig.broker, runner_rig.rig
LIMIT = 256 << 10


def log(*lines):
    return "".join(
        f"2027-01-15T07:00:00.{number:09}Z {line}\n" for number, line in enumerate(lines)
    )


def pod_name(job):
    return f"{job['metadata']['name']}-pod"


async def outcome(handle):
    """Return the job's result, or why it is not available."""
    try:
        return await handle.result(timeout=WAIT)
    except errors.PayloadInvalid as error:
        return error


@pytest.mark.parametrize(("containers", "limit"), [(1, 4096), (3, 4096), (4, 3072), (6, 2048)])
async def test_message_that_reaches_the_kubelets_limit_is_unavailable(rig, containers, limit):
    async with rig.runner():
        seen, results = [], []
        for message in ("é" * (limit // 2 - 1) + "x", "é" * (limit // 2)):
            handle = await rig.add(None)
            seen.append(await rig.next_job(*seen))
            rig.complete(seen[-1], message)
            pod = rig.api.get("Pod", pod_name(seen[-1]))
            pod["spec"] = pod["spec"] | {
                "initContainers": [{"name": f"init-{n}"} for n in range(1, containers)]
            }
            results.append(await outcome(handle))
    assert len(results[0].encode()) == limit - 1
    assert f"reached the limit of {limit:,} bytes" in results[1].message
    assert "resultFrom: LastLine" in results[1].message


async def test_result_of_a_deleted_pod_is_unavailable_until_a_retry_runs_another(rig):
    async with rig.runner():
        handle = await rig.add(None)
        first = await rig.next_job()
        rig.complete(first, "true")
        rig.api.drop("Pod", pod_name(first))
        assert "was deleted before it was read" in (await outcome(handle)).message
        assert len(rig.jobs()) == 1
        await handle.retry(force=True)
        rig.complete(await rig.next_job(first), "true")
        assert await outcome(handle) is True


async def test_call_and_event_do_not_take_the_cause_for_the_result(rig):
    @rig.app.job(queue=f"{rig.queue}-caller")
    async def caller(job: Job, _: None) -> object:
        return await job.call("pod", rig.app.ref(rig.queue, "work").spec(None))

    events = rig.app.events(queues=[rig.queue], kinds=["completed"], include_payload=True)
    async with rig.runner(), Worker(rig.app), events:
        handle = await caller.add(None)
        rig.complete(await rig.next_job(), "x" * 4096)
        with pytest.raises(
            JobFailed, match="call 'pod': it is not available, because the termination message"
        ):
            await handle.result(timeout=WAIT)
        event = await anext(events)
    assert (event.result, event.result_unavailable) == (None, True)


@pytest.mark.parametrize(
    ("source", "text", "result"),
    [
        ("LastLine", log("working", '{"a": [1]}'), {"a": [1]}),
        ("LastLine", log("x" * 20_000, "0\r").removesuffix("\n"), 0),
        ("LastLine", log(json.dumps("x" * (LIMIT - 2))), "x" * (LIMIT - 2)),
        ("LastLineText", log("working", "1.10"), "1.10"),
        ("LastLineText", log("working", ""), ""),
        ("LastLineText", log("working", 'é "a"'), 'é "a"'),
    ],
    ids=range(6),
)
async def test_last_line_is_the_result(rig, source, text, result):
    rig.api.pod_log = text
    async with rig.runner(result_from=source):
        handle = await rig.add(None)
        rig.complete(await rig.next_job(), "ignored")
        assert await outcome(handle) == result


@pytest.mark.parametrize(
    ("source", "text", "cause"),
    [
        ("LastLine", "", "printed nothing"),
        ("LastLine", log("1", "done"), "'done', is not JSON"),
        ("LastLine", log("1", ""), "'', is not JSON"),
        ("LastLine", log("1" * (LIMIT + 1)), "exceeds 262,144 bytes"),
        ("LastLineText", log("x" * (LIMIT - 1)), "exceeds 262,144 bytes"),
        (
            "LastLineText",
            log("x" * 16_384 + "warning", "warning", "xxx"),
            "standard error interrupted",
        ),
        (
            "LastLineText",
            "unable to retrieve container logs",
            "cannot be read ('unable to retrieve container logs')",
        ),
    ],
    ids=range(7),
)
async def test_missing_or_damaged_line_is_unavailable_and_the_pod_does_not_run_again(
    rig, source, text, cause
):
    rig.api.pod_log = text
    async with rig.runner(result_from=source):
        handle = await rig.add(None)
        rig.complete(await rig.next_job(), "ignored")
        assert cause in (await outcome(handle)).message
    assert len(rig.jobs()) == 1


async def test_last_line_is_whole_after_failed_reads_and_a_tail_that_cuts_it(rig):
    rig.api.pod_log, rig.api.pod_log_tail = log("12345"), log("45")
    rig.api.fail(503, times=10, subresource="log")
    async with rig.runner(result_from="LastLine"):
        handle = await rig.add(None)
        rig.complete(await rig.next_job(), "")
        assert await outcome(handle) == 12345


async def test_job_completes_with_its_pod_and_the_kubernetes_job_may_finish(rig):
    async with rig.runner():
        handle = await rig.add(None)
        job = await rig.next_job()
        rig.set_pod(job, "Succeeded", {"terminated": {"exitCode": 0, "message": "done"}})
        assert await outcome(handle) == "done"
        rig.api.forget()
        await until(lambda: [str(call) for call in rig.api.calls].count("GET Job") > 3)
        assert rig.jobs() == [job]
        rig.complete(job, "done")
        await until(lambda: attempt.REPORTED in rig.jobs()[0]["metadata"]["labels"])


@pytest.mark.parametrize("observer", ["handler", "sweep"])
async def test_failure_that_was_seen_survives_the_deletion_of_its_pod(rig, observer, monkeypatch):
    async def unreachable(*_):
        await asyncio.sleep(0)
        raise errors.Unavailable("the broker is down")

    def fail_pod():
        rig.set_pod(job, "Failed", {"terminated": {"exitCode": 64, "message": "bad input"}})
        return until(lambda: "annotations" in rig.jobs()[0]["metadata"])

    async with rig.runner():
        handle = await rig.add(None, max_attempts=3)
        job = await rig.next_job()
        if observer == "handler":
            await fail_pod()
    if observer == "sweep":
        await rig.app.queue(rig.queue).pause()
        with monkeypatch.context() as outage:
            outage.setattr(cleanup.Cleaner, "fetch", unreachable)
            async with rig.runner():
                await fail_pod()
        await rig.app.queue(rig.queue).resume()
    rig.fail(rig.jobs()[0])
    rig.api.drop("Pod", pod_name(job))
    async with rig.runner(permanent_exit_codes=(64,)):
        with pytest.raises(JobFailed, match="exited with code 64: bad input"):
            await handle.result(timeout=WAIT)
    assert len(rig.jobs()) == 1


@pytest.mark.parametrize(("runtime", "is_available"), [("cri-o", False), ("containerd", True)])
async def test_text_after_a_line_of_8_kib_is_unavailable_only_on_cri_o(rig, runtime, is_available):
    rig.api.pod_log = log("x" * 8_192 + "warning", "rest")
    async with rig.runner(result_from="LastLineText"):
        handle = await rig.add(None)
        job = await rig.next_job()
        rig.complete(job, "")
        rig.api.get("Pod", pod_name(job))["status"]["containerStatuses"][0]["containerID"] = (
            f"{runtime}://1"
        )
        result = await outcome(handle)
    assert result == "rest" if is_available else "standard error interrupted" in result.message


async def test_result_survives_a_long_outage_of_the_log_api(rig, monkeypatch):
    monkeypatch.setattr(pod_results, "LOG_TRIES", 2)
    rig.api.pod_log = log("working", "7")
    rig.api.fail(500, "No agent available", times=30, subresource="log")
    async with rig.runner(result_from="LastLine"):
        handle = await rig.add(None)
        rig.complete(await rig.next_job(), "")
        assert await outcome(handle) == 7


async def test_log_stream_that_ends_early_does_not_give_an_earlier_line(rig, monkeypatch):
    serve, truncated = rig.api._log, [log("1", "2")]

    def truncate_once(params):
        rig.api.pod_log_tail = truncated.pop() if truncated and "tailLines" in params else ""
        return serve(params)

    monkeypatch.setattr(rig.api, "_log", truncate_once)
    rig.api.pod_log = log("1", "2", "3")
    async with rig.runner(result_from="LastLine"):
        handle = await rig.add(None)
        rig.complete(await rig.next_job(), "")
        assert await outcome(handle) == 3
    assert not truncated


async def test_empty_last_line_gives_a_warning(rig):
    rig.api.pod_log = log("1.4.2", "")
    async with rig.runner(result_from="LastLineText"):
        handle = await rig.add(None)
        rig.complete(await rig.next_job(), "")
        assert await outcome(handle) == ""
    assert "is empty, so the result is an empty string" in str(await rig.log(handle))


async def test_success_with_a_process_that_was_oom_killed_gives_a_warning(rig):
    async with rig.runner():
        handle = await rig.add(None)
        rig.set_pod(
            await rig.next_job(),
            "Succeeded",
            {"terminated": {"exitCode": 0, "reason": "OOMKilled"}},
        )
        assert await outcome(handle) is None
    assert "exited with code 0, but one of its processes was OOMKilled" in str(
        await rig.log(handle)
    )


async def test_container_that_outlives_the_first_one_is_reported(rig):
    async with rig.runner():
        handle = await rig.add(None)
        job = await rig.next_job()
        rig.set_pod(job, "Running", {"terminated": {"exitCode": 0}})
        pod = rig.api.get("Pod", pod_name(job))
        pod["spec"] = pod["spec"] | {
            "containers": [{"name": "database"}, *pod["spec"]["containers"]]
        }
        pod["status"]["containerStatuses"].append({"name": "database", "state": {"running": {}}})
        assert "has succeeded, but database is still running" in await rig.until_blocked(
            handle, "SidecarRunning"
        )


@pytest.mark.parametrize("field", ["state", "lastState"])
async def test_native_sidecar_that_crashes_before_it_has_started_is_reported(rig, field):
    async with rig.runner():
        handle = await rig.add(None)
        job = await rig.next_job()
        rig.set_pod(job, "Pending", {"waiting": {"reason": "PodInitializing"}})
        pod = rig.api.get("Pod", pod_name(job))
        sidecar = {"name": "database", "restartPolicy": "Always"}
        pod["spec"] = pod["spec"] | {"nodeName": "node-1", "initContainers": [sidecar]}
        status = {"name": "database", "started": False, "state": {"running": {}}}
        pod["status"]["initContainerStatuses"] = [
            status | {field: {"terminated": {"exitCode": 127}}}
        ]
        assert "sidecar database exited with code 127" in await rig.until_blocked(
            handle, "PodNotStarting"
        )


@pytest.mark.parametrize(
    ("text", "result"),
    [
        ("", {}),
        (
            "version=1.10\nrows:=42\n\nlist:=[1, null]",
            {"version": "1.10", "rows": 42, "list": [1, None]},
        ),
        ('note= "a" # b \n', {"note": ' "a" # b '}),
        ("a=1\na=b:=c= é\nempty=\n", {"a": "b:=c= é", "empty": ""}),
        (
            "\ufeffversion=1.10\r\n  \r\nrows:=42\r\nname=a \r",
            {"version": "1.10", "rows": 42, "name": "a "},
        ),
    ],
    ids=range(5),
)
async def test_fields_become_an_object(rig, text, result):
    rig.api.pod_log = log("+ rm -f /tmp/lock")
    async with rig.runner(result_from="Fields"):
        handle = await rig.add(None)
        rig.complete(await rig.next_job(), text)
        assert await outcome(handle) == result


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("a=1\nsecond line\n", "line 2 of the result file"),
        ("a.b=1", "is not a field"),
        ("rows:=many", "has no valid JSON"),
        ("rows:=", "has no valid JSON"),
        ("a=" + "x" * 4094, "reached the limit of 4,096 bytes"),
        ("a=1\rb=2\r", "is not a field"),
        ("city=Z\ufffdrich", "is not UTF-8"),
    ],
    ids=range(7),
)
async def test_malformed_or_full_result_file_is_unavailable(rig, text, cause):
    async with rig.runner(result_from="Fields"):
        handle = await rig.add(None)
        rig.complete(await rig.next_job(), text)
        assert cause in (await outcome(handle)).message


async def test_error_of_a_pod_with_fields_quotes_its_log(rig):
    rig.api.pod_log = log("disk full")
    async with rig.runner(result_from="Fields"):
        handle = await rig.add(None, max_attempts=1)
        job = await rig.next_job()
        rig.fail(job)
        pod = rig.api.get("Pod", pod_name(job))
        pod["spec"] = job["spec"]["template"]["spec"]
        pod["status"]["containerStatuses"][0]["state"]["terminated"]["message"] = "version=1"
        with pytest.raises(JobFailed, match="exited with code 1: disk full"):
            await handle.result(timeout=WAIT)
