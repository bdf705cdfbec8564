"""The actions of users and the faults of the cluster during a history."""

import asyncio
import contextlib
import json
import math
import signal
import time
from random import Random

from anvilmq import errors
from anvilmq_proto.v1 import flow_service_pb2 as flows
from anvilmq_proto.v1 import flow_template_service_pb2 as templates
from anvilmq_proto.v1 import job_service_pb2 as jobs
from anvilmq_proto.v1 import scheduler_service_pb2 as schedulers
from bench.pod_scale.api import path
from tests.e2e.campaign import allowed, manifests
from tests.e2e.campaign.record import Outage, condition
from tests.e2e.kubernetes.resources import resource

_POD_WAIT_S = 8
_BATCHES_OF_RUNS = 4
"""Pods take most of a history's CPU time, so every history starts about as many runs."""


def path_of(namespace, manifest):
    return path(namespace, f"{manifest['kind'].lower()}s", manifest["metadata"]["name"])


class Events:
    """Each event is a method that takes its own random generator, so that its timing cannot change
    later events.

    Attributes:
        definitions: The templates and schedulers by name, including those that are deleted.
        applied: The manifest of each definition that exists.
    """

    def __init__(self, api, installation, record, seed):
        self._random = Random(seed)
        self._api = api
        self._installation = installation
        self._record = record
        self._namespace = installation.namespace
        self._prefix = f"h{seed}"
        self._run_names = [
            f"run-{number}" for number in self._random.sample(range(100, 1_000), 200)
        ]
        self._editing = asyncio.Lock()
        self.definitions = manifests.generate(self._random, self._prefix, self._namespace)
        *self._templates, self._hourly, self._ticker = self.definitions.values()
        self.applied = {}

    async def play(self, count):
        """Apply the definitions in random order, start events about once a second, and wait until
        all have ended.
        """
        await self._apply(self._ticker)
        await self._installation.start("runner")
        for definition in self._random.sample([*self._templates, self._hourly], 4):
            await self._apply(definition)
        weights = self._record.mix.weights
        self._record.tell(f"use {self._record.mix}")
        names = self._random.choices(list(weights), list(weights.values()), k=count)
        for position in (0, *self._random.sample(range(1, count), _BATCHES_OF_RUNS - 1)):
            names[position] = "create_runs"
        async with asyncio.TaskGroup() as tasks:
            for name in names:
                tasks.create_task(getattr(self, f"_{name}")(Random(self._random.random())))
                await asyncio.sleep(self._random.uniform(0.2, 2))
                await self._let_operator_catch_up()

    async def calm_down(self):
        """Stop the faults and the schedules."""
        self._record.is_calm = True
        for scheduler in (self._hourly, self._ticker):
            scheduler.fields["suspend"] = True
            if scheduler.name in self.applied:
                await self._apply(scheduler)

    async def approve_all(self):
        """Approve every run, except for those that hold or await a slot although their template is
        deleted.
        """
        admin = self._installation.admin
        with contextlib.suppress(errors.AnvilError):
            for approval in (await admin.list_approvals(flows.ListApprovalsRequest())).approvals:
                request = flows.GetFlowRequest(
                    job_id=approval.flow_id, include_source=True, depth=1
                )
                name = (await admin.get_flow(request)).template
                if name in self.applied or not self.definitions[name].slot:
                    await admin.decide_approval(
                        flows.DecideApprovalRequest(job_id=approval.job_id, approve_json="1")
                    )

    async def create_run(self, template):
        name = self._run_names.pop()
        spec = {
            "templateRef": {"name": template.name},
            "params": dict.fromkeys(template.parameters, "x"),
        }
        if name.endswith(("0", "1", "2")):
            spec["deletionPolicy"] = "CancelAndWait"
        self._record.tell(f"create {name} of {template.name}")
        await self._api.create(path(self._namespace, "flowruns"), resource("FlowRun", name, spec))
        self._record.act("create", name)

    async def _let_operator_catch_up(self):
        """On a busy machine, the events would otherwise be over before the first pods have
        started.
        """
        for _ in range(10):
            if not self._record.is_operator_behind():
                return
            await asyncio.sleep(0.5)

    async def _apply(self, definition):
        manifest = definition.manifest()
        self.applied[definition.name] = manifest
        self._record.act("apply", definition.name)
        self._record.tell(f"apply {definition.name}")
        await self._api.apply(path_of(self._namespace, manifest), manifest)

    async def _call(self, description, call):
        """Make a call that the broker may reject, or that may get no response. Return the response
        or None.
        """
        self._record.tell(description)
        try:
            return await call
        except errors.AnvilError as error:
            self._record.tell(f"  {description}: {error}")
            return None

    async def _running_pod(self, random):
        """Return a pod that is running, or None if none starts soon."""
        for _ in range(_POD_WAIT_S * 4):
            if pods := [pod for pod in self._record.pods if pod.ended_at == math.inf]:
                return random.choice(pods)
            await asyncio.sleep(0.25)
        return None

    async def _create_runs(self, random):
        template = random.choice([*self._templates, *self._templates[1:]])
        for _ in range(random.choice([1, 1, 2, 3])):
            await self.create_run(template)
            await asyncio.sleep(random.choice([0, 1]))

    async def _run_directly(self, random):
        template = random.choice(self._templates)
        parameters = json.dumps(dict.fromkeys(template.parameters, "x"))
        request = templates.RunFlowTemplateRequest(
            template=template.name, parameters_json=parameters
        )
        await self._call(
            f"run {template.name}", self._installation.admin.run_flow_template(request)
        )

    async def _trigger(self, random):
        name = random.choice([self._hourly, self._ticker]).name
        request = schedulers.TriggerSchedulerRequest(name=name)
        response = await self._call(
            f"trigger {name}", self._installation.admin.trigger_scheduler(request)
        )
        if response is None:
            self._record.act("trigger", name)  # Any of the scheduler's runs could be this one.
        else:
            self._record.act("trigger", response.job_id or response.flow_id)

    async def _approve(self, _random):
        self._record.tell("approve the waiting runs")
        await self.approve_all()

    async def _release(self, random):
        """Change a template's image. This also restores a template that was deleted."""
        template = random.choice(self._templates)
        async with self._editing:
            template.release += 1
            await self._apply(template)

    async def _edit_limit(self, random):
        template = random.choice(self._templates)
        async with self._editing:
            if template.slot and template.name in self.applied:
                concurrency = template.fields["concurrency"]
                limit = random.choice([one for one in (1, 2, 3) if one != concurrency["limit"]])
                template.fields["concurrency"] = concurrency | {"limit": limit}
                self._record.tell(f"set the limit of {template.name} to {limit}")
                await self._apply(template)

    async def _edit_parameters(self, random):
        """Add or remove a parameter of a template, and update its users in any order. One may be
        forgotten.
        """
        template = random.choice([self._templates[0], self._hourly.template])
        users = [outer for outer in self._templates if outer.nested is template]
        if self._hourly.template is template:
            users.append(self._hourly)
        if users and random.random() < 0.2:
            users.remove(random.choice(users))
        async with self._editing:
            template.parameters = [] if template.parameters else ["region"]
            self._record.tell(f"set the parameters of {template.name} to {template.parameters}")
            for user in users:
                user.arguments = template.parameters
            for definition in random.sample([template, *users], len(users) + 1):
                if definition.name in self.applied:
                    await self._apply(definition)
                    await asyncio.sleep(random.choice([0, 1]))

    async def _delete_definition(self, random):
        # The ticker stays, because the operator would otherwise remove the runner.
        definition = random.choice([*self._templates, *self._templates[1:], self._hourly])
        async with self._editing:
            if manifest := self.applied.pop(definition.name, None):
                self._record.act("delete", definition.name)
                self._record.tell(f"delete {definition.name}")
                await self._api.delete(path_of(self._namespace, manifest))
        if random.random() < 0.5:
            await asyncio.sleep(random.uniform(0, 6))
            async with self._editing:
                await self._apply(definition)

    async def _delete_run(self, random):
        runs = self._record.live["flowruns"]
        names = [
            name
            for name, run in runs.items()
            if condition(run, "Succeeded").get("status") != "True"
        ]
        if names:
            name = random.choice(names)
            self._record.act("delete", name)
            self._record.tell(f"delete {name}")
            await self._api.delete(path(self._namespace, "flowruns", name))

    async def _cancel(self, random):
        if (pod := await self._running_pod(random)) is None:
            return
        admin = self._installation.admin
        way = random.choice(["flow", "job", "removal"])
        if way == "flow":
            await self._call(
                f"cancel flow {pod.run}",
                admin.cancel_flow(flows.CancelFlowRequest(flow_id=pod.run)),
            )
        elif way == "job":
            await self._call(
                f"cancel job {pod.job_id}",
                admin.cancel_job(jobs.CancelJobRequest(job_id=pod.job_id)),
            )
        else:
            self._record.act("remove", pod.run)
            request = jobs.DeleteJobRequest(job_id=pod.job_id, force=True)
            await self._call(f"delete job {pod.job_id} by force", admin.delete_job(request))

    async def _retry(self, random):
        """Retry a job or a flow whose pod has recently failed or been stopped, or mark that step as
        done.
        """
        pods = [
            pod
            for pod in self._record.pods
            if pod.container.exit_code or pod.deleted_at < pod.ended_at
        ]
        if not pods:
            return
        pod = random.choice(pods[-3:])
        admin = self._installation.admin
        way = random.choice(["job", "flow", "done"])
        # People repeat a command when they are not sure that it worked.
        for _ in range(random.choice([1, 1, 2])):
            if allowed.endless_retry(self.definitions, self.applied, pod):
                return
            self._record.act("retry", pod.run)
            if way == "job" or pod.run == pod.job_id:
                await self._call(
                    f"retry job {pod.job_id}",
                    admin.retry_job(jobs.RetryJobRequest(job_id=pod.job_id, force=True)),
                )
            else:
                if way == "done":
                    self._record.act("done", pod.job_id)
                request = flows.RetryFlowRequest(
                    flow_id=pod.run, done_step=pod.job_id if way == "done" else ""
                )
                await self._call(
                    f"retry flow {pod.run}, done: {request.done_step}", admin.retry_flow(request)
                )
            # A frozen broker executes the call when it continues.
            self._record.act("retry", pod.run)
            await asyncio.sleep(1)

    async def _suspend_job(self, random):
        """Suspend a Job and resume it, as Kueue does after a preemption."""
        if (pod := await self._running_pod(random)) is None:
            return
        if random.random() < 0.5:
            # Kubernetes can overlook the outcome of a pod that exits as its Job is suspended.
            for _ in range(_POD_WAIT_S * 50):
                if pod.ended_at < math.inf:
                    break
                await asyncio.sleep(0.02)
        job_path = path(self._namespace, "jobs", pod.kubernetes_job)
        self._record.tell(f"suspend Job {pod.kubernetes_job}")
        await self._api.patch(job_path, {"spec": {"suspend": True}})
        # A runner has time to react to a long suspension, so that one excuses no second pod.
        await asyncio.sleep(random.choice([random.uniform(0.3, 2), random.uniform(10, 15)]))
        self._record.act("resume", pod.kubernetes_job)
        self._record.tell(f"resume Job {pod.kubernetes_job}")
        await self._api.patch(job_path, {"spec": {"suspend": False}})

    async def _evict_pod(self, random):
        if pod := await self._running_pod(random):
            self._record.tell(f"evict pod {pod.name}")
            eviction = {
                "apiVersion": "policy/v1",
                "kind": "Eviction",
                "metadata": {"name": pod.name},
            }
            await self._api.create(path(self._namespace, "pods", f"{pod.name}/eviction"), eviction)

    async def _delete_job(self, random):
        if pod := await self._running_pod(random):
            self._record.act("delete", pod.kubernetes_job)
            self._record.tell(f"delete Job {pod.kubernetes_job}")
            await self._api.delete(path(self._namespace, "jobs", pod.kubernetes_job))

    async def _disturb(self, random):
        """Kill, stop or freeze one of the processes for a few seconds."""
        record, installation = self._record, self._installation
        part = random.choice(record.mix.victims)
        number = random.choice([signal.SIGKILL, signal.SIGTERM, signal.SIGSTOP, signal.SIGSTOP])
        seconds = random.choice([1, 4, 7, 10])
        if record.was_down(part, time.monotonic(), math.inf):
            return
        outage = Outage(part, time.monotonic())
        record.outages.append(outage)
        record.tell(f"send {number.name} to the {part}")
        if number == signal.SIGSTOP:
            installation.send_signal(part, number)
        else:
            await installation.stop(part, number)
        # A readiness probe can miss an outage.
        is_noticed = part == "broker" and random.random() < 0.7
        if is_noticed:
            await record.set_ready("anvilmq-0", is_ready=False)
        await asyncio.sleep(seconds)
        if number == signal.SIGSTOP:
            installation.send_signal(part, signal.SIGCONT)
            await installation.wait_until_ready(part)
        else:
            await installation.start(part)
        if is_noticed:
            await record.set_ready("anvilmq-0", is_ready=True)
        outage.ended_at = time.monotonic()
        record.tell(f"the {part} is back")
