"""A pod runner with a real broker and a fake API server."""

import contextlib
import re

import pytest

from anvilmq import Anvil
from anvilmq_operator.clock import SystemClock
from anvilmq_operator.pools import RunnerConfig
from anvilmq_operator.runner import cleanup, cluster, program, start_reports, watches
from anvilmq_operator.settings import Access
from anvilmq_pods import attempt
from anvilmq_pods.handlers import Handler, Pool
from anvilmq_proto.v1 import job_service_pb2
from tests.support.broker_process import BrokerProcess
from tests.support.waiting import until
from tests.unit.operator_.fake_api import serving

TEMPLATE = {"spec": {"containers": [{"name": "main", "image": "example"}]}}
WAIT = "60s"
RUNNING, SOON, LONG_AGO = {"running": {}}, "2999-01-01T00:00:00Z", "2020-01-01T00:00:00Z"


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with BrokerProcess(tmp_path_factory.mktemp("broker")) as process:
        yield process


class Rig:
    def __init__(self, api, app, url, queue, directory):
        self.api, self.app, self._url, self.queue = api, app, url, queue
        self._access = Access(api.url, directory / "token", directory / "ca.crt")
        self.add = app.ref(queue, "work").add
        self.clock = SystemClock()

    @contextlib.asynccontextmanager
    async def runner(self, **options):
        config = RunnerConfig(
            Pool("shop", "batch", "uid"), (self.queue,), 4, (Handler("work", TEMPLATE, **options),)
        )
        async with self.running(config) as controls:
            yield controls

    @contextlib.asynccontextmanager
    async def running(self, config):
        async with (
            Anvil(self._url) as app,
            program.running(app, config, self._access, clock=self.clock) as (worker, stop),
        ):
            yield worker, stop
            stop()
            await worker.wait()

    def jobs(self):
        return [item for (kind, _, _), item in self.api.objects.items() if kind == "Job"]

    def set_pod(self, job, phase, state, **more_metadata):
        name = job["metadata"]["name"]
        metadata = {
            "name": f"{name}-pod",
            "labels": job["metadata"]["labels"] | {attempt.JOB_NAME: name},
        } | more_metadata
        status = {"phase": phase, "containerStatuses": [{"name": "main", "state": state}]}
        self.api.put("Pod", {"metadata": metadata, "spec": TEMPLATE["spec"], "status": status})

    def complete(self, job, message):
        self.set_pod(job, "Succeeded", {"terminated": {"exitCode": 0, "message": message}})
        self.api.put(
            "Job", job | {"status": {"conditions": [{"type": "Complete", "status": "True"}]}}
        )

    def fail(self, job):
        self.set_pod(job, "Failed", {"terminated": {"exitCode": 1}})
        self.api.put(
            "Job", job | {"status": {"conditions": [{"type": "Failed", "status": "True"}]}}
        )

    async def next_job(self, *known):
        names = [item["metadata"]["name"] for item in known]
        return (
            await until(
                lambda: [item for item in self.jobs() if item["metadata"]["name"] not in names]
            )
        )[0]

    async def until_blocked(self, handle, reason):
        async def blocked():
            request = job_service_pb2.GetJobRequest(job_id=handle.id)
            report = (
                await self.app.client.call(job_service_pb2.GetJobResponse, request)
            ).job.blocked
            return report.reason == reason and (report.message or "-")

        return await until(blocked)

    async def log(self, handle):
        request = job_service_pb2.ListJobLogsRequest(job_id=handle.id)
        return [
            line.line
            for line in (
                await self.app.client.call(job_service_pb2.ListJobLogsResponse, request)
            ).lines
        ]


@pytest.fixture
async def rig(broker, request, tmp_path, monkeypatch):
    for module, name in ((cluster, "RETRY_S"), (cleanup, "SWEEP_S"), (cleanup, "_SETTLE_S")):
        monkeypatch.setattr(module, name, 0.05)
    monkeypatch.setattr(start_reports, "RECHECK_S", 0.05)
    monkeypatch.setattr(cluster, "POOL_INTERVAL_S", 0.02)
    # The fake API server's watches report no deletions.
    monkeypatch.setattr(watches, "CHECK_S", 0.5)
    (tmp_path / "token").write_text("runner-token")
    async with serving() as api, Anvil(broker.url) as app:
        yield Rig(api, app, broker.url, re.sub(r"\W", "_", request.node.name)[:120], tmp_path)


async def handle_is(handle, state):
    return await handle.state() == state
