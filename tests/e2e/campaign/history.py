"""Runs histories on one control plane, each in its own namespace."""

import asyncio
import contextlib
import time
import traceback
from collections import Counter
from pathlib import Path
from typing import NamedTuple

from anvilmq import errors
from anvilmq_proto.v1 import flow_service_pb2 as flows
from anvilmq_proto.v1 import job_service_pb2 as jobs
from bench.pod_scale import control_plane
from bench.pod_scale.api import connect, path
from bench.pod_scale.node import Node
from tests.e2e.campaign import allowed, checks, manifests, promise
from tests.e2e.campaign.events import Events, path_of
from tests.e2e.campaign.installation import Installation, until
from tests.e2e.campaign.record import Record, condition
from tests.e2e.campaign.recovery.history import RecoveryHistory
from tests.e2e.campaign.runner_upgrades import RunnerUpgradeHistory
from tests.e2e.campaign.upgrades import UpgradeHistory
from tools.cluster import chart

KINDS = ("runs", "recoveries", "upgrades", "runner-upgrades")
EVENTS = 20
IDLE_TIMEOUT_S = 90
"""A history fails to converge if something is still wrong after nothing has changed for this long.
"""
_MAX_SETTLING_S = 900
_REFERENCE = "reference"
_CHART = Path(__file__).parents[3] / "charts" / "anvilmq"
_BROKER_PROBLEMS = (None, "BrokerMissing", "BrokerNotReady")


class Outcome(NamedTuple):
    """The violations that a history has found, and its events."""

    seed: int
    problems: list[str]
    story: list[str]
    pods: int
    excuses: Counter

    def report(self):
        return "\n".join(
            [f"The story of seed {self.seed}:", *self.story, "Its problems:", *self.problems]
        )


def kind_of(seed):
    """Return the kind of history that a seed's last digit selects."""
    digit = seed % 10
    if digit == 9:
        return "upgrades"
    return "recoveries" if digit >= 5 else "runs"


def run(directory, seeds, parallel, on_outcome, *, kind=None, idle_timeout_s=IDLE_TIMEOUT_S):
    """Run a history for each seed, and pass each outcome to a function."""
    kinds = {seed: kind or kind_of(seed) for seed in seeds}

    async def run_all(plane):
        turns = asyncio.Semaphore(parallel)

        async def run_one(seed):
            async with turns:
                match kinds[seed]:
                    case "upgrades":
                        history = UpgradeHistory(plane, api, seed)
                    case "runner-upgrades":
                        history = RunnerUpgradeHistory(plane, api, seed)
                    case "recoveries":
                        history = RecoveryHistory(plane, api, seed, idle_timeout_s)
                    case _:
                        history = _History(plane, api, seed, idle_timeout_s)
                try:
                    problems = await history.run()
                except ExceptionGroup:
                    problems = [f"error: {traceback.format_exc()}"]
                on_outcome(
                    Outcome(seed, problems, history.story, history.pod_count, history.excuses)
                )

        async with contextlib.AsyncExitStack() as stack:
            api = await stack.enter_async_context(connect(plane, connections=0))
            if "runs" in kinds.values():
                await stack.enter_async_context(_reference(plane, api))
            if "recoveries" in kinds.values():
                # The plugin refuses a restore unless the chart's Deployment has a ready pod.
                node = Node(plane, chart.NAMESPACE, chart.NAMESPACE)
                await stack.enter_async_context(_serving(node, api))
            await asyncio.gather(*map(run_one, seeds))

    with control_plane.running(directory, _CHART, is_measured=False) as plane:
        plane.kubectl.apply(*manifests.CLUSTER_POLICY)
        asyncio.run(run_all(plane))


@contextlib.asynccontextmanager
async def _reference(plane, api):
    """Run the undisturbed namespace in which every history applies its final manifests."""
    node = Record(plane, api, _REFERENCE, 0)
    async with _serving(node, api), Installation(plane, api, _REFERENCE).running():
        yield


@contextlib.asynccontextmanager
async def _serving(node, api):
    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(node.serve(api))
        yield
        task.cancel()


class _History:
    def __init__(self, plane, api, seed, idle_timeout_s):
        self._api = api
        self._idle_timeout_s = idle_timeout_s
        self._namespace = f"history-{seed}"
        self._record = Record(plane, api, self._namespace, seed)
        self._installation = Installation(
            plane,
            api,
            self._namespace,
            receiver_url=self._record.receiver_url,
            has_finalizers=seed % 4 > 0,
        )
        self._events = Events(api, self._installation, self._record, seed)
        self._clean = {}
        self.excuses = Counter()

    @property
    def story(self):
        return self._record.story

    @property
    def pod_count(self):
        return len(self._record.pods)

    async def run(self):
        """Return the violations."""
        async with asyncio.TaskGroup() as tasks:
            observer = tasks.create_task(self._record.observe())
            async with self._installation.running():
                await self._events.play(EVENTS)
                problems = await self._finish()
            observer.cancel()
        return problems

    async def _finish(self):
        record, events = self._record, self._events
        await events.calm_down()
        await self._apply_cleanly()
        problems, snapshot = await self._settle()
        if not problems:
            # A slot that was never freed shows only when another run needs it.
            record.act("idle", "")
            for name, template in list(record.live["flowtemplates"].items()):
                if events.definitions[name].slot and allowed.is_ready(template):
                    await events.create_run(events.definitions[name])
            problems, snapshot = await self._settle()
        violations, self.excuses = promise.judge(record, await self._accounts())
        return [
            *(f"promise: {violation}" for violation in violations),
            *checks.safety(record, events.definitions, snapshot),
            *problems,
            *self._installation.crashes(),
        ]

    async def _accounts(self):
        """Return what the broker shows about each job that had a pod, by ID."""
        admin = self._installation.admin
        accounts = {}
        for job_id in {pod.job_id for pod in self._record.pods}:
            with contextlib.suppress(errors.NotFound):
                full = await admin.get_job(jobs.GetJobRequest(job_id=job_id, view="JOB_VIEW_FULL"))
                log = await admin.list_job_logs(jobs.ListJobLogsRequest(job_id=job_id))
                accounts[job_id] = promise.Account(full.job, [line.line for line in log.lines])
        return accounts

    async def _apply_cleanly(self):
        """Apply the final manifests to the reference namespace, each after those that it uses have
        settled.
        """
        final = [
            self._events.applied[name]
            for name in self._events.definitions
            if name in self._events.applied
        ]
        for manifest in final:
            target = path_of(_REFERENCE, manifest)

            async def settled(target=target):
                live = await self._api.get(target)
                return condition(live, "Ready").get("reason") not in _BROKER_PROBLEMS and live

            await self._api.apply(target, manifest)
            self._clean[manifest["metadata"]["name"]] = await until(
                settled, f"{target} has settled"
            )
        for manifest in reversed(final):
            await self._api.delete(path_of(_REFERENCE, manifest))

    async def _settle(self):
        """Wait until the namespace has converged or stopped changing. Return its problems and its
        state.
        """
        record = self._record
        began_at = record.changed_at = time.monotonic()
        while True:
            await asyncio.sleep(3)
            await self._events.approve_all()
            snapshot = await until(self._snapshot, "the broker responds")
            problems = list(checks.convergence(record, self._events.definitions, snapshot))
            now = time.monotonic()
            if (
                not problems
                or now - record.changed_at > self._idle_timeout_s
                or now - began_at > _MAX_SETTLING_S
            ):
                return problems, snapshot

    async def _snapshot(self):
        admin = self._installation.admin
        ticker = list(self._events.definitions)[-1]
        try:
            roots = (await admin.list_flows(flows.ListFlowsRequest(page_size=500))).roots
            request = flows.BatchGetFlowsRequest(
                flow_ids=[root.job_id for root in roots], include_source=True
            )
            summaries = (await admin.batch_get_flows(request)).flows if roots else []
            ticks = (
                await admin.list_jobs(
                    jobs.ListJobsRequest(filter={"scheduler": ticker}, page_size=500)
                )
            ).jobs
        except errors.Unavailable, errors.DeadlineExceeded:
            return None
        return checks.Snapshot(
            runs={job.job_id: job for job in (*roots, *ticks)},
            templates={summary.flow_id: summary.template for summary in summaries},
            kubernetes_jobs=(await self._api.get(path(self._namespace, "jobs")))["items"],
            claims=(await self._api.get(path(self._namespace, "persistentvolumeclaims")))["items"],
            clean=self._clean,
        )
