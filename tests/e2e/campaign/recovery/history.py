"""A history of backups, disasters and recoveries in one namespace that is synced from Git."""

import asyncio
import contextlib
import math
import signal
import time
from collections import Counter
from random import Random

from anvilmq import errors
from anvilmq_proto.v1 import flow_service_pb2 as flows
from anvilmq_proto.v1 import job_service_pb2 as jobs
from anvilmq_proto.v1 import scheduler_service_pb2 as schedulers
from anvilmq_proto.v1 import system_service_pb2 as system
from anvilmq_proto.v1 import types_pb2 as types
from bench.pod_scale.api import path
from tests.e2e.campaign.events import path_of
from tests.e2e.campaign.installation import PARTS, Installation, until
from tests.e2e.campaign.record import condition
from tests.e2e.campaign.recovery import promise
from tests.e2e.campaign.recovery.api_proxy import REASONS, ApiProxy
from tests.e2e.campaign.recovery.kubelet import BROKER_POD, BUCKET, CLAIM, Kubelet, run_program
from tests.e2e.campaign.recovery.repository import Origin, Repository, Run
from tests.support.effects import Fault
from tools.cluster import settings

_API_ERROR_SECONDS = (8, 12)
"""This outlasts the shortened retries of kopf, the operator and the runner."""
_CALL_TIMEOUT_S = 60
_CLUSTER_CONTENT = (
    *("brokers", "flowruns", "flowtemplates", "jobschedulers", "workerpools"),
    *("statefulsets", "deployments", "replicasets", "jobs", "pods"),
    *("persistentvolumeclaims", "secrets", "services", "rolebindings", "serviceaccounts"),
)
"""The kinds that are lost with a cluster. Each comes before those that it creates."""


class _Stuck(Exception):
    """The history cannot continue."""


class RecoveryHistory:
    """Each round starts some work, makes a backup, continues for a while, and has a disaster."""

    def __init__(self, plane, api, seed, idle_timeout_s):
        self.excuses = Counter()
        self._plane = plane
        self._api = api
        self._random = Random(f"recovery {seed}")
        self._idle_timeout_s = idle_timeout_s
        self._namespace = f"history-{seed}"
        self._proxy = ApiProxy(plane)
        self._installation = Installation(
            plane, api, self._namespace, has_finalizers=seed % 4 > 0, proxy_port=self._proxy.port
        )
        # With these defaults, the Broker need not be the first resource of a rebuild.
        backup = {"s3": {"url": BUCKET}, "restoreFrom": "auto"}
        self._installation.broker_defaults = {"backup": backup}
        self._record = Kubelet(plane, api, self._installation, seed)
        self._repository = Repository(self._random, self._namespace)
        self._evidence = promise.Evidence()
        self._supervisors = []
        self._backups = []
        self._newest = promise.Backup("", 0, frozenset(), frozenset())
        """The backup that an empty volume gets. The database has at least its content."""

    @property
    def story(self):
        return self._record.story

    @property
    def pod_count(self):
        return len(self._record.pods)

    async def run(self):
        """Return the violations."""
        async with self._installation.prepared(), asyncio.TaskGroup() as self._tasks:
            observer = self._tasks.create_task(self._record.observe())
            proxy = self._tasks.create_task(self._proxy.serve())
            person = self._tasks.create_task(self._give_policies())
            try:
                await self._install()
                for _ in range(self._random.choice([1, 2])):
                    await self._play_round()
                problems = await self._finish()
            except* _Stuck as stuck:
                problems = [f"{Fault.STOPPED.value}: {error}" for error in stuck.exceptions]
            problems += self._installation.crashes()
            for task in (*self._supervisors, observer, proxy, person):
                task.cancel()
        return problems

    async def _give_policies(self):
        """Accept the earlier outcome of each FlowRun that waits for a policy."""
        patch = {"metadata": {"annotations": {"anvilmq.io/recreate-policy": "KeepOutcome"}}}
        while True:
            await asyncio.sleep(1)
            for name, run in list(self._record.live["flowruns"].items()):
                if condition(run, "Succeeded").get("reason") == "RecreatePolicyRequired":
                    self._record.tell(f"give {name} the policy KeepOutcome")
                    await self._api.patch(path(self._namespace, "flowruns", name), patch)

    async def _install(self):
        self._start_cluster()
        for manifest in self._repository.manifests():
            await self._apply(manifest)
        origin = self._random.choice([Origin.GIT, Origin.KEPT])
        migration = await self._add_run(origin, self._repository.templates[0])
        await self._wait(lambda: self._has_finished(migration.name), "the migration has finished")
        for scheduler in self._repository.schedulers:
            await self._wait_for_suspension(scheduler)
            self._evidence.periods[scheduler.name] = (time.time(), math.inf)

    async def _play_round(self):
        random = self._random
        async with asyncio.TaskGroup() as tasks:
            if random.random() < 0.5:
                tasks.create_task(self._fail_api_server(Random(random.random())))
            for origin in random.sample([Origin.GIT, Origin.KEPT, *Origin], 2):
                run = await self._add_run(origin, self._repository.templates[1])
            if random.random() < 0.7:
                await self._wait_for_slow_pod(f"{run.name}/{random.choice(['s0', 's1'])}")
            await asyncio.sleep(random.uniform(1, 3))
            if random.random() < 0.4:
                await self._recreate_runs()
            await self._back_up(expires_migration=random.random() < 0.3)
            if random.random() < 0.5:
                origin = random.choice(list(Origin))
                await self._add_run(origin, random.choice(self._repository.templates))
            if random.random() < 0.6:
                first, second = self._repository.schedulers
                scheduler = random.choice([first, first, second])
                await self._set_suspended(scheduler, is_suspended=not scheduler.fields["suspend"])
            await asyncio.sleep(random.uniform(0, 4))
            disasters = [self._restore, self._restore, self._lose_volume, *[self._rebuild] * 3]
            disasters += [self._reinstall, self._reinstall, self._recreate_runs]
            await random.choice(disasters)()

    async def _wait_for_slow_pod(self, position):
        self._record.slow_position = position

        async def has_started():
            return any(pod.position.startswith(position) for pod in self._record.pods)

        await self._wait(has_started, f"{position} has a pod")

    async def _fail_api_server(self, random):
        await asyncio.sleep(random.uniform(0, 15))
        status = random.choice(list(REASONS))
        self._record.tell(f"the API server answers with {status}")
        await self._proxy.fail(status, random.uniform(*_API_ERROR_SECONDS))
        self._record.tell("the API server has recovered")

    async def _apply(self, manifest):
        self._record.tell(f"apply {manifest['kind']} {manifest['metadata']['name']}")
        await self._api.apply(path_of(self._namespace, manifest), manifest)

    async def _add_run(self, origin, template):
        name = f"{origin.name.lower()}-{len(self._repository.runs)}"
        deletion_policy = self._random.choice(["Cancel", "Cancel", "Retain"])
        run = Run(name, template, origin, time.monotonic(), deletion_policy)
        self._repository.runs.append(run)
        manifest = run.manifest()
        await self._apply(
            manifest if origin is Origin.KUBECTL else self._repository.tracked(manifest)
        )
        return run

    async def _set_suspended(self, scheduler, *, is_suspended):
        suspensions = self._evidence.suspensions
        if is_suspended:
            suspensions.append(promise.Suspension(scheduler.name))
        suspension = [one for one in suspensions if one.scheduler == scheduler.name][-1]
        if not is_suspended:
            suspension.ended_at = time.time()
        self._record.tell(f"set suspend to {is_suspended} for {scheduler.name}")
        scheduler.fields["suspend"] = is_suspended
        await self._apply(self._repository.tracked(scheduler.manifest()))
        await self._wait_for_suspension(scheduler)
        if is_suspended:
            suspension.confirmed_at = time.time()

    async def _wait_for_suspension(self, scheduler):
        """Wait until a scheduler's status shows its value of `suspend`."""

        async def is_applied():
            live = await self._api.get(path(self._namespace, "jobschedulers", scheduler.name))
            is_shown = condition(live, "Suspended").get("status") == str(
                scheduler.fields["suspend"]
            )
            return is_shown and condition(live, "Ready").get("status") == "True"

        await self._wait(is_applied, f"{scheduler.name} is applied")

    async def _expire_migration(self):
        """Remove the flow of the first FlowRun, as its retention would."""
        if flow_id := self._flow_id(self._repository.runs[0].name):
            self._record.tell(f"remove flow {flow_id}")
            with contextlib.suppress(errors.AnvilError):
                await self._installation.admin.delete_job(jobs.DeleteJobRequest(job_id=flow_id))

    async def _back_up(self, *, expires_migration):
        finished, accepted = await self._read_progress()
        if expires_migration:
            await self._expire_migration()
        began_at = time.time()
        response = await self._installation.admin.create_backup(
            system.CreateBackupRequest(), timeout_s=_CALL_TIMEOUT_S
        )
        self._newest = promise.Backup(response.path, began_at, finished, accepted)
        self._backups.append(self._newest)
        self._record.tell(f"back up to {response.path}")

    async def _read_progress(self):
        """Return the finished work and the flows that the database is known to have."""
        finished = set(self._newest.finished)
        for pod in list(self._record.pods):
            key = promise.key_of(pod)
            if pod.container.exit_code == 0 and key not in finished:
                job = await self._job(pod.job_id)
                if job and job.state == types.JOB_STATE_COMPLETED:
                    finished.add(key)
        accepted = set(self._newest.accepted)
        for run in self._repository.runs:
            flow_id = self._flow_id(run.name)
            if flow_id and await self._job(flow_id):
                accepted.add(flow_id)
        return frozenset(finished), frozenset(accepted)

    async def _restore(self):
        """Restore any of the backups by its name."""
        backup = self._random.choice(self._backups)
        flags = ["--hold"] if self._random.random() < 0.3 else []
        previous_id = (await self._server_info()).store_id
        self._record.tell(f"run kubectl anvilmq restore {' '.join([backup.name, *flags])}")
        command = ["kubectl-anvilmq", "restore", backup.name, "--yes", "--timeout=5m", *flags]
        exit_code, output = await run_program(
            *command,
            f"--namespace={self._namespace}",
            f"--kubeconfig={self._plane.kubeconfig}",
            environment=settings.environment(),
        )
        self._record.tell(f"  the restore ends with: {output.splitlines()[-1]}")
        if exit_code:
            raise _Stuck(f"the restore failed: {output}")
        await self._note_restore(backup, previous_id)
        if flags:
            await self._resume()

        async def is_resumed():
            return not (await self._server_info()).restore_held_at_ms

        await self._wait(is_resumed, "the hold has ended")

    async def _lose_volume(self):
        previous_id = (await self._server_info()).store_id
        self._record.tell("lose the broker's volume")
        await self._api.delete(path(self._namespace, "persistentvolumeclaims", CLAIM))
        self._installation.send_signal("broker", signal.SIGKILL)
        await self._api.delete(path(self._namespace, "pods", BROKER_POD))
        await self._note_restore(self._newest, previous_id)
        await self._resume()

    async def _rebuild(self):
        """Lose the cluster, and sync in any order. The last wave follows the resume."""
        random = self._random
        previous_id = (await self._server_info()).store_id
        await self._lose_cluster()
        self._start_cluster()
        broker, *others = self._repository.manifests()
        random.shuffle(others)
        count = len(others)
        before_broker = random.choice([0, 0, random.randint(0, count), count])
        before_hold = random.choice([before_broker, random.randint(before_broker, count), count])
        before_resume = random.choice([random.randint(before_hold, count), count])
        for manifest in (*others[:before_broker], broker, *others[before_broker:before_hold]):
            await self._apply(manifest)
        await self._note_restore(self._newest, previous_id)
        await self._wait_for_hold()
        await self._apply_wave(others[before_hold:before_resume])
        await self._resume()
        await self._apply_wave(others[before_resume:])

    async def _reinstall(self):
        """Lose the cluster but not its volume. The schedules may arrive after several resyncs."""
        finished, _ = await self._read_progress()
        await self._lose_cluster(keeps_volume=True)
        self._evidence.recreations.append(time.time())
        interruption = promise.Interruption(time.monotonic(), "", finished, "the pod was lost")
        self._evidence.interruptions.append(interruption)
        self._start_cluster()
        broker, *others = self._repository.manifests()
        self._random.shuffle(others)
        first_wave = self._random.randint(0, len(others))
        for manifest in (broker, *others[:first_wave]):
            await self._apply(manifest)

        async def is_ready():
            live = await self._api.get(path(self._namespace, "brokers", "default"))
            return condition(live, "Ready").get("status") == "True" and await self._server_info()

        await self._wait(is_ready, "the Broker is ready")
        await self._apply_wave(others[first_wave:])

    async def _recreate_runs(self):
        """Delete the FlowRuns that are in Git, and sync them again."""
        self._record.tell("delete the FlowRuns that are in Git")
        runs = self._repository.runs_in_git()
        targets = [path(self._namespace, "flowruns", run.name) for run in runs]
        for target in targets:
            await self._api.delete(target)

        async def are_gone():
            return not any([await self._api.get(target) for target in targets])

        await self._wait(are_gone, "the FlowRuns are gone")
        self._evidence.recreations.append(time.time())
        manifests = [self._repository.tracked(run.manifest()) for run in runs]
        await self._apply_wave(manifests)

    async def _retry_cancelled_runs(self):
        """Follow the advice of each FlowRun whose deletion had cancelled its flow."""
        for name, run in list(self._record.live["flowruns"].items()):
            message = condition(run, "Succeeded").get("message", "")
            flow_id = self._flow_id(name)
            root = await self._job(flow_id) if f"flow retry {flow_id}" in message else None
            if root is None or root.state != types.JOB_STATE_CANCELLED:
                continue
            finished, _ = await self._read_progress()
            interruption = promise.Interruption(time.monotonic(), f"{name}/", finished, message)
            self._evidence.interruptions.append(interruption)
            self._record.tell(f"retry flow {flow_id} of {name}")
            await self._installation.admin.retry_flow(flows.RetryFlowRequest(flow_id=flow_id))

    async def _apply_wave(self, manifests):
        if manifests:
            await asyncio.sleep(self._random.uniform(1, 4))
        for manifest in manifests:
            await self._apply(manifest)

    def _start_cluster(self):
        self._supervisors = [
            self._tasks.create_task(self._record.keep_running(part))
            for part in ("operator", "runner")
        ]

    async def _lose_cluster(self, *, keeps_volume=False):
        self._record.tell(f"lose the cluster{', but not its volume' if keeps_volume else ''}")
        self._record.stop_pods()
        for supervisor in self._supervisors:
            supervisor.cancel()
        for part in PARTS:
            self._installation.send_signal(part, signal.SIGKILL)
        await asyncio.wait(self._supervisors)
        for part in ("operator", "runner"):
            await self._installation.stop(part, signal.SIGKILL)

        async def remove_objects():
            is_empty = True
            for plural in _CLUSTER_CONTENT:
                if keeps_volume and plural == "persistentvolumeclaims":
                    continue
                for item in (await self._api.get(path(self._namespace, plural)))["items"]:
                    metadata = item["metadata"]
                    if (plural, metadata["name"]) == ("serviceaccounts", "default"):
                        continue
                    is_empty = False
                    target = path(self._namespace, plural, metadata["name"])
                    await self._api.delete(target, gracePeriodSeconds=0)
                    if metadata.get("finalizers"):
                        await self._api.patch(target, {"metadata": {"finalizers": None}})
            return is_empty

        await until(remove_objects, "the namespace is empty")

    async def _note_restore(self, backup, previous_id):
        async def find_new_database():
            info = await self._server_info()
            return info.store_id != previous_id and info

        info = await self._wait(find_new_database, "the broker serves another database")
        shown = f"restored from {info.restore_origin.backup}" if info.restore_origin.backup else ""
        self._record.tell(f"  the broker is {shown or 'empty'}")
        started_at = self._record.broker_started_at
        launched_at = time.time() - (time.monotonic() - started_at)
        self._evidence.restores.append(
            promise.Restore(backup, started_at, launched_at, time.time(), shown)
        )
        # The operator backs up the result of a named restore.
        self._newest = backup

    async def _wait_for_hold(self):
        async def is_held():
            broker = await self._api.get(path(self._namespace, "brokers", "default"))
            return broker.get("status", {}).get("reason") == "RestoreHeld"

        await self._wait(is_held, "the Broker reports its hold")

    async def _resume(self):
        """Resume the broker as soon as a person could react to its status."""
        await self._wait_for_hold()
        await asyncio.sleep(self._random.uniform(2, 4))
        self._record.tell("resume the broker")
        await self._installation.admin.resume_broker(
            system.ResumeBrokerRequest(), timeout_s=_CALL_TIMEOUT_S
        )

    async def _finish(self):
        """Check that new work gets done, let everything finish, and judge the history."""
        record, repository, evidence = self._record, self._repository, self._evidence
        record.is_calm = True
        await self._add_run(Origin.GIT, repository.templates[0])
        for scheduler in repository.schedulers:
            if scheduler.fields["suspend"]:
                await self._set_suspended(scheduler, is_suspended=False)
        calm_at = time.time()
        billing = repository.schedulers[0].name

        async def has_fired():
            return any(
                pod.scheduler == billing and promise.tick_of(pod) > calm_at for pod in record.pods
            )

        await self._wait(has_fired, f"{billing} fires again")
        for scheduler in repository.schedulers:
            evidence.periods[scheduler.name] = (evidence.periods[scheduler.name][0], calm_at)
        problems = []
        try:
            await self._wait(lambda: self._has_finished_until(calm_at), "all runs have finished")
        except _Stuck as stuck:
            problems.append(f"{Fault.STOPPED.value}: {stuck}")
        violations, self.excuses = promise.judge(record, repository, evidence)
        return [*(f"promise: {violation}" for violation in violations), *problems]

    async def _has_finished_until(self, moment):
        """Collect the broker's account, and return whether the work up to a Unix time has ended."""
        admin = self._installation.admin
        await self._retry_cancelled_runs()
        is_finished = True
        for name, run in list(self._record.live["flowruns"].items()):
            is_finished &= await self._has_finished(name)
            if condition(run, "Succeeded").get("reason") == "Cancelled":
                # The status has yet to show the retry, unless a restore has lost the flow.
                is_finished &= await self._job(self._flow_id(name)) is None
        self._evidence.failures.clear()
        for root in (await admin.list_flows(flows.ListFlowsRequest(page_size=500))).roots:
            if root.state != types.JOB_STATE_COMPLETED:
                state = types.JobState.Name(root.state)
                self._evidence.failures[root.job_id] = f"{state}: {root.finish_message}"
            is_finished &= bool(root.finished_at_ms or root.scheduler)
        for scheduler in self._repository.schedulers:
            request = schedulers.ListTicksRequest(
                name=scheduler.name, to_at_ms=int(moment * 1_000), page_size=500
            )
            ticks = (await admin.list_ticks(request)).ticks
            self._evidence.ticks[scheduler.name] = ticks
            is_finished &= all(tick.outcome != schedulers.TICK_OUTCOME_UNFINISHED for tick in ticks)
        return is_finished

    async def _has_finished(self, name):
        run = self._record.live["flowruns"].get(name)
        return run is not None and condition(run, "Succeeded").get("status") in ("True", "False")

    def _flow_id(self, name):
        return self._record.live["flowruns"].get(name, {}).get("status", {}).get("flowId")

    async def _job(self, job_id):
        with contextlib.suppress(errors.NotFound):
            request = jobs.GetJobRequest(job_id=job_id)
            return (await self._installation.admin.get_job(request, timeout_s=_CALL_TIMEOUT_S)).job
        return None

    async def _server_info(self):
        request = system.GetServerInfoRequest()
        return await self._installation.admin.get_server_info(request, timeout_s=_CALL_TIMEOUT_S)

    async def _wait(self, is_met, description):
        """Return the first true result of an async function. The broker may be away meanwhile."""
        # The schedules never let a namespace become idle, so this limits the whole wait.
        deadline = time.monotonic() + self._idle_timeout_s
        while time.monotonic() < deadline:
            with contextlib.suppress(errors.Unavailable, errors.DeadlineExceeded):
                if result := await is_met():
                    return result
            await asyncio.sleep(0.5)
        raise _Stuck(f"timed out waiting until {description}")
