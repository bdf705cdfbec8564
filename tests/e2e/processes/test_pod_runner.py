"""The pod runner with a real broker, and an API server that fails on request. The tests play the Job controller."""

import asyncio
import contextlib
import itertools

import pytest

from anvilmq import Anvil, JobFailed
from anvilmq._worker import dispatcher
from anvilmq_operator.pools import Handler, Pool, RunnerConfig
from anvilmq_operator.render import attempt
from anvilmq_operator.runner import cleanup, cluster, pod_attempt, program
from anvilmq_operator.settings import Access
from anvilmq_proto.v1 import job_service_pb2
from tests.support.broker_process import BrokerProcess
from tests.unit.operator_.fake_api import serving

TEMPLATE = {"spec": {"containers": [{"name": "main", "image": "example"}]}}
WAIT = "60s"


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with BrokerProcess(tmp_path_factory.mktemp("broker")) as process:
        yield process


class Rig:
    def __init__(self, api, app, url, queue, directory):
        self.api, self.app, self._url, self.queue = api, app, url, queue
        self._access = Access(api.url, directory / "token", directory / "ca.crt")
        self.add = app.ref(queue, "work").add

    @contextlib.asynccontextmanager
    async def runner(self, **options):
        config = RunnerConfig(Pool("shop", "batch", "uid"), (self.queue,), 4, (Handler("work", TEMPLATE, **options),))
        async with Anvil(self._url) as app, program.running(app, config, self._access) as (worker, stop):
            yield worker, stop
            stop()
            await worker.wait()

    def jobs(self):
        return [item for (kind, _, _), item in self.api.objects.items() if kind == "Job"]

    def set_pod(self, job, phase, state):
        name = job["metadata"]["name"]
        metadata = {"name": f"{name}-pod", "labels": job["metadata"]["labels"] | {attempt.JOB_NAME: name}}
        status = {"phase": phase, "containerStatuses": [{"name": "main", "state": state}]}
        self.api.put("Pod", {"metadata": metadata, "spec": TEMPLATE["spec"], "status": status})

    def complete(self, job, message):
        self.set_pod(job, "Succeeded", {"terminated": {"exitCode": 0, "message": message}})
        self.api.put("Job", job | {"status": {"conditions": [{"type": "Complete", "status": "True"}]}})

    async def log(self, handle):
        request = job_service_pb2.ListJobLogsRequest(job_id=handle.id)
        return [line.line for line in (await self.app.client.call(job_service_pb2.ListJobLogsResponse, request)).lines]


@pytest.fixture
async def rig(broker, request, tmp_path, monkeypatch):
    for module, name in ((cluster, "RETRY_S"), (cleanup, "SWEEP_S"), (cleanup, "_SETTLE_S")):
        monkeypatch.setattr(module, name, 0.05)
    monkeypatch.setattr(pod_attempt, "STARTING_RECHECK_S", 0.05)
    (tmp_path / "token").write_text("runner-token")
    async with serving() as api, Anvil(broker.url) as app:
        yield Rig(api, app, broker.url, request.node.name, tmp_path)


async def until(predicate):
    async with asyncio.timeout(60):
        while True:
            result = predicate()
            if value := await result if asyncio.iscoroutine(result) else result:
                return value
            await asyncio.sleep(0.02)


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


async def test_rejected_job_fails_the_attempt_with_the_cause(rig):
    rig.api.fail(403, "exceeded quota: jobs", method="POST", kind="Job")
    async with rig.runner():
        with pytest.raises(JobFailed, match="Kubernetes rejected the request: exceeded quota: jobs"):
            await (await rig.add(None, max_attempts=1)).result(timeout=WAIT)


async def test_job_without_a_pod_fails_with_its_warning_event_and_is_deleted(rig):
    async with rig.runner(start_timeout_seconds=3):
        handle = await rig.add(None, max_attempts=1)
        (job,) = await until(rig.jobs)
        event = {"involvedObject": {"uid": job["metadata"]["uid"]}, "type": "Warning", "message": "exceeded quota: cpu"}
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
    assert await rig.log(handle) == [f"running in pod {pod}", "line 1", f"resuming pod {pod}", "line 2"]


async def test_timed_out_attempt_is_deleted_before_the_retry_is_created(rig):
    async with rig.runner(attempt_timeout_seconds=2, max_attempts=2):
        with pytest.raises(JobFailed):
            await (await rig.add(None)).result(timeout=WAIT)
        await until(lambda: not rig.jobs())
    methods = [call.method for call in rig.api.calls if call.is_write]
    assert [method for method, _ in itertools.groupby(methods)] == ["POST", "DELETE", "POST", "DELETE"]


async def test_runner_that_stops_during_a_broker_restart_releases_its_job_instead_of_stalling(rig, broker, monkeypatch):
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
