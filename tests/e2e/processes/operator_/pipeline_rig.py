"""Runs templates with pods on the managed runner. The tests play the operator and the Job
controller.
"""

import secrets

import pytest

from anvilmq import JobFailed
from anvilmq_manifests import convert, inline, specs
from anvilmq_manifests.definitions import compact_json
from anvilmq_operator import model
from anvilmq_operator.pools import RunnerConfig
from anvilmq_pods import attempt
from anvilmq_pods.handlers import MANAGED_POOL, Pool
from anvilmq_proto.v1 import flow_service_pb2 as flows
from anvilmq_proto.v1 import flow_template_service_pb2 as templates
from anvilmq_proto.v1 import job_service_pb2 as jobs
from tests.e2e.processes.operator_.runner_rig import TEMPLATE, WAIT
from tests.support.waiting import until

CLAIM = "PersistentVolumeClaim"
SMALL = {"size": "1Gi"}


def step(name, *depends_on, pod=TEMPLATE, **fields):
    return {
        "name": name,
        "job": {"pod": pod, "maxAttempts": 1},
        "dependsOn": list(depends_on),
        **fields,
    }


class Pipelines:
    def __init__(self, rig):
        self.rig, self.api, self._handlers, self._seen = rig, rig.api, [], []

    def runner(self):
        return self.rig.running(RunnerConfig(Pool("shop", MANAGED_POOL, "uid"), (), 10, ()))

    async def define(self, *steps, name="", **fields):
        name, spec = name or f"t{secrets.token_hex(4)}", {"steps": list(steps), **fields}
        live = self.api.put(
            "FlowTemplate",
            {"apiVersion": model.API_VERSION, "metadata": {"name": name}, "spec": spec},
        )
        owner = {"kind": "FlowTemplate", "name": name, "uid": live["metadata"]["uid"]}
        self._handlers = [handler for handler in self._handlers if handler["owner"]["name"] != name]
        self._handlers += [
            handler | {"owner": owner} for handler in inline.handlers("FlowTemplate", name, spec)
        ]
        self.api.put(
            "WorkerPool", {"metadata": {"name": MANAGED_POOL}, "spec": {"handlers": self._handlers}}
        )
        message = convert.template(name, model.parse(spec, specs.TemplateSpec), compact_json)
        await self.call(
            templates.UpsertFlowTemplateResponse,
            templates.UpsertFlowTemplateRequest(template=message),
        )
        return name

    async def start(self, name, parameters="{}"):
        request = templates.RunFlowTemplateRequest(template=name, parameters_json=parameters)
        return self.rig.app.handle(
            (await self.call(templates.RunFlowTemplateResponse, request)).flow_id
        )

    async def call(self, response_type, request):
        return await self.rig.app.client.call(response_type, request)

    async def retry(self, run):
        await self.call(flows.RetryFlowResponse, flows.RetryFlowRequest(flow_id=run.id))

    async def next_job(self):
        def new():
            steps = (job for job in self.rig.jobs() if attempt.ATTEMPT in job["metadata"]["labels"])
            return next((job for job in steps if job["metadata"]["name"] not in self._seen), None)

        job = await until(new)
        self._seen.append(job["metadata"]["name"])
        return job

    async def complete_next(self):
        self.rig.complete(job := await self.next_job(), "")
        return job

    async def fail_next(self, run):
        self.rig.fail(await self.next_job())
        with pytest.raises(JobFailed):
            await run.result(timeout=WAIT)

    async def several_sweeps(self):
        self.api.forget()
        await until(lambda: [str(call) for call in self.api.calls].count("GET Job") > 10)

    def claim(self, run):
        return self.api.get(CLAIM, claim_name(run))


def handle_of(rig, job):
    return rig.app.handle(job["metadata"]["labels"][attempt.JOB_ID])


async def active_step(pipelines, run, name):
    return await step_in_state(pipelines, run, name, "JOB_STATE_ACTIVE")


async def step_in_state(pipelines, run, name, state):
    request = jobs.ListJobsRequest(filter={"flow_id": run.id, "states": [state]})

    async def find():
        listed = (await pipelines.call(jobs.ListJobsResponse, request)).jobs
        return next((job.job_id for job in listed if job.name.endswith(f"/{name}")), None)

    return pipelines.rig.app.handle(await until(find))


def claim_name(run):
    return f"anvilmq-workspace-{run.id.lower()}"


def pod_spec(job):
    return job["spec"]["template"]["spec"]


@pytest.fixture
def pipelines(rig):
    return Pipelines(rig)
