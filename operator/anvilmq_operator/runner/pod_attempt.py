"""Runs one attempt of a pod handler as a Kubernetes Job. Trouble in the cluster delays it rather than failing it."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final, TypeVar

from msgspec.structs import replace

from anvilmq import Anvil, errors
from anvilmq.context import Job
from anvilmq.outcomes import HandlerFailed, HandlerRemoved
from anvilmq.pods import attempt as render
from anvilmq.pods import delivery, lineage, pod_status
from anvilmq.pods.deadline import Deadline, pod_ran_out_of_time
from anvilmq.pods.handlers import Handler
from anvilmq.pods.notes import Notes
from anvilmq.runner.output import with_detail
from anvilmq_operator import model
from anvilmq_operator.clock import SystemClock
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan import attempts, pods
from anvilmq_operator.plan.pods import Live
from anvilmq_operator.runner import cluster, pod_results
from anvilmq_operator.runner.cleanup import Cleaner
from anvilmq_operator.runner.cluster import Cluster, patiently, wait_for
from anvilmq_operator.runner.pod_logs import PodLog
from anvilmq_operator.runner.watches import JobView, Watches
from anvilmq_operator.runner.workspaces import NotReady, StepWorkspace
from anvilmq_proto.v1 import types_pb2

T = TypeVar("T")

RECHECK_S: Final = 30.0
"""A running pod's problem is reported this often, in case the broker has missed it."""
STARTING_RECHECK_S: Final = 5.0
"""Some reasons for not starting appear only in Events, which are not watched."""
SLOW_START_S: Final = 30.0
"""A pod that gives no reason for not starting is reported as blocked after this long."""
WIDE_LOOP: Final = 10
"""An item that starts beside this many Jobs of its own run does not wait for that run's terminating pods."""
_LOG_DRAIN_S: Final = 30.0
_DEADLINE_MARGIN_S: Final = 2 * _LOG_DRAIN_S
_CLOCK: Final = SystemClock()


class _Disrupted(Exception):
    """The pod was evicted, preempted or deleted, and has terminated or been given up."""


class PodAttempt:
    """Creates or adopts the attempt's Job, follows it until it finishes, and replaces it if its pod is disrupted.

    Attributes:
        succeeded_job: The name of the Job, once its pod has succeeded.
    """

    def __init__(
        self, kubernetes: Cluster, watches: Watches, cleaner: Cleaner, app: Anvil, handler: Handler, job: Job
    ) -> None:
        self.succeeded_job = ""
        self._cluster = kubernetes
        self._watches = watches
        self._cleaner = cleaner
        self._app = app
        self._handler = handler
        self._job = job
        self._lineage: lineage.Lineage = ()
        self._notes = Notes(job)
        self._workspace = StepWorkspace(kubernetes, app, self._notes, job.flow_id or "")
        self._store_labels: dict[str, str] = {}
        self._log: PodLog | None = None
        self._copies: list[asyncio.Task[None]] = []
        self._starting_since: float | None = None
        self._deadline = Deadline(handler.active_deadline_seconds, job, self._notes, _CLOCK.wall_ms)
        self._timeout = asyncio.timeout(None)
        # Until the attempt has to wait for something, it accepts any shared read that started after its delivery.
        self._since: float | None = time.monotonic()

    async def run(self, payload: bytes) -> object:
        """Return the pod's result. Raises HandlerFailed."""
        try:
            job, shared = self._job, self._cluster.shared
            self._store_labels = await self._patiently(
                lambda: shared.read("store", self._cleaner.store_labels, since=self._since)
            )
            if flow_id := job.flow_id:
                self._lineage = await self._patiently(
                    lambda: lineage.fetch(self._app, shared.read, flow_id, job.id, self._since)
                )
            # This also proves that the token can read jobs, without which no pod would ever be cleaned up.
            stored = (
                self._lineage[-1].root.job
                if self._lineage
                else await self._patiently(lambda: self._cleaner.fetch(job.id))
            )
            return await self._run_until_deadline(stored, payload)
        except errors.PermissionDenied as error:
            raise HandlerFailed(f"{error}; give the pool's token the read and work scopes") from None
        except HandlerFailed as error:
            await self._check_template_exists(error)
            raise

    async def stop(self) -> None:
        """Delete the Job of a cancelled attempt, and wait until its pod has terminated or is given up as lost."""
        self._since = None
        await self._wait_for_pods([f"{render.JOB_ID}={self._job.id}"])

    async def close(self) -> None:
        """Stop reporting on the attempt."""
        self._notes.unblock()
        for task in self._copies:
            task.cancel()
        await asyncio.gather(*self._copies, return_exceptions=True)

    async def _check_template_exists(self, error: HandlerFailed) -> None:
        """Deleting a template also deletes its Jobs. An optional step must not tolerate that as its own failure."""
        owner = self._handler.owner
        is_step = owner is not None and owner.kind == model.FLOW_TEMPLATE
        if owner and is_step and await self._patiently(lambda: self._cluster.live_owner(owner)) != owner:
            raise HandlerRemoved(f"FlowTemplate {owner.name} was deleted: {error.reason}", permanent=True) from None

    async def _run_until_deadline(self, stored: types_pb2.Job, payload: bytes) -> object:
        if self._deadline.limit_s is None:
            return await self._run_jobs(stored, payload)
        try:
            async with self._timeout:
                self._deadline.resume(stored)
                self._schedule_timeout()
                return await self._run_jobs(stored, payload)
        except TimeoutError:
            raise self._deadline.exceeded(self._notes.cause) from None
        except HandlerFailed as error:
            if not self._deadline.can_prevent_retry(error):
                raise
            full = await self._patiently(lambda: self._cleaner.fetch(self._job.id, types_pb2.JOB_VIEW_FULL))
            raise self._deadline.final_error(error, full.policy.backoff) from None

    def _schedule_timeout(self) -> None:
        """Interrupt the attempt shortly after its deadline, once that has been started."""
        if self._deadline.at_s is None or self._timeout.when() is not None:
            return
        # The margin lets a runner that was down collect the result of a pod that finished in time.
        left_s = max(self._deadline.at_s - _now_s(), 0) + _DEADLINE_MARGIN_S
        self._timeout.reschedule(asyncio.get_running_loop().time() + left_s)

    async def _run_jobs(self, stored: types_pb2.Job, payload: bytes) -> object:
        attempt = render.AttemptId(self._job.id, self._job.attempt, stored.starts_before_retry)
        adopted = await self._find_adoptable(attempt)
        replacement = adopted or 0
        while True:
            name = attempt.job_name(self._handler.name, replacement)
            self._cluster.held.append(name)
            try:
                with self._watches.view(name) as view:
                    # A Job that has had a pod must not be created again after someone has deleted it.
                    if replacement != adopted and name != self._notes.progress.kubernetes_job:
                        await self._wait_for_predecessors(is_first=self._job.starts == 1 and not replacement)
                        view.start(await self._create(attempt, replacement, payload, stored))
                    else:
                        view.doubt()
                    self._since = None
                    self._deadline.start()
                    self._schedule_timeout()
                    if replacement:
                        await self._delete_disrupted(attempt, name)
                    return await self._follow(name, view)
            except _Disrupted as disrupted:
                if replacement >= self._handler.max_disruptions:
                    raise HandlerFailed(f"{disrupted} before it finished") from None
                self._notes.warn(f"{disrupted}, and will be replaced without using an attempt")
                replacement += 1
            finally:
                self._cluster.held.remove(name)

    async def _find_adoptable(self, attempt: render.AttemptId) -> int | None:
        """Return the replacement number of the attempt's latest Job. Its payload and template may be outdated."""
        if self._job.starts == 1:
            return None
        numbers = [item["labels"].get(render.REPLACEMENT, "0") for item in await self._jobs_of(attempt)]
        return max((int(number) for number in numbers if number.isdecimal()), default=None)

    async def _jobs_of(self, attempt: render.AttemptId) -> Sequence[Live]:
        selectors = [f"{label}={value}" for label, value in attempt.labels.items()]
        return await self._patiently(lambda: self._cluster.jobs(*selectors))

    async def _delete_disrupted(self, attempt: render.AttemptId, successor: str) -> None:
        """Delete the Jobs that Kubernetes calls failed. Their successor now records the number of disruptions."""
        for metadata in await self._jobs_of(attempt):
            if metadata["name"] != successor:
                # A deletion in the foreground would wait for a pod on a lost node.
                await self._unless_denied(partial(self._cluster.delete_job, metadata, "Background"))

    async def _has_owner(self) -> bool:
        """Return whether the Job's owner exists. Kubernetes would otherwise delete the Job at once."""
        if (owner := self._handler.owner) is None:
            return True
        if (live := await self._cluster.live_owner(owner, self._since)) is None:
            message = f"{owner.kind} {owner.name} was deleted or recreated; check that the operator is running"
            self._notes.block("OwnerMissing", message)
            return False
        self._handler = replace(self._handler, owner=live)
        return True

    def _relations(self) -> dict[str, str]:
        job = self._job
        return render.relations(job.id, job.queue, job.group_id, job.scheduler)

    async def _wait_for_predecessors(self, *, is_first: bool) -> None:
        labels = {name: value for name, value in self._relations().items() if not is_first or name != render.JOB_ID}
        if self._job.scheduler and (flow_id := self._job.flow_id) and self._is_in_wide_loop(flow_id):
            # Otherwise, each item would ask the broker about every other item that is running.
            labels[render.SCHEDULER_HASH] += f",{render.FLOW_ID}!={flow_id}"
        selectors = [f"{name}={value}" for name, value in labels.items()]
        selectors += (f"{slot},{slot}!={holder}" for slot, holder in render.slot_labels(self._job.headers).items())
        graphs = lineage.cleaned_graphs(self._lineage)
        await self._wait_for_pods([*graphs, *selectors], is_cleanup=bool(graphs))

    def _is_in_wide_loop(self, flow_id: str) -> bool:
        return lineage.is_in_loop(self._lineage) and self._watches.count_jobs(flow_id) >= WIDE_LOOP

    async def _wait_for_pods(self, selectors: Sequence[str], *, is_cleanup: bool = False) -> None:
        find = partial(self._cleaner.predecessors, selectors, self._job.scheduler)
        while selectors:
            unfinished = await self._patiently(
                lambda: self._cluster.shared.read(tuple(selectors), find, since=self._since)
            )
            if not self._must_wait_for(unfinished, is_cleanup=is_cleanup):
                return
            self._since = None
            await asyncio.sleep(cluster.RETRY_S)

    def _must_wait_for(self, stopping: Sequence[Live], *, is_cleanup: bool = False) -> bool:
        """Return whether one of the pods may still be running, and report it."""
        timeout_s, now_ms = self._handler.lost_pod_timeout_seconds, _CLOCK.wall_ms()
        for pod in stopping:
            subject = f"pod {pod['metadata']['name']} on node {pod['spec'].get('nodeName', 'none')}"
            if attempts.may_be_running(pod, timeout_s, now_ms):
                # CleanupDeferred restarts the time limit of clean-up, so it is only for a wait that is sure to end.
                will_end = pods.is_deleting(pod) and attempts.may_be_running(pod, timeout_s or 1, now_ms)
                reason = "CleanupDeferred" if is_cleanup and will_end else "PodTerminating"
                self._notes.block(reason, f"waiting for {subject} to terminate")
                return True
            if not pod_status.is_finished(pod):
                self._notes.warn(f"{subject} did not terminate in time, so it is considered lost")
        return False

    async def _create(
        self, attempt: render.AttemptId, replacement: int, payload: bytes, stored: types_pb2.Job
    ) -> Live | None:
        """Create the Job, and return it unless it existed. A denied request is repeated until the start timeout."""
        self._starting_since = None
        is_first = stored.attempt == 1 and not (replacement or stored.starts_before_retry)
        while True:
            try:
                async with self._cluster.turns[self._job.queue]:
                    if await self._has_owner():
                        job = self._render(attempt, replacement, payload)
                        if self._handler.workspace is not None:
                            await self._workspace.attach(
                                job, self._handler, self._lineage, self._since, is_replacement=replacement > 0
                            )
                        created = await self._cluster.create_job(job)
                        self._notes.unblock()
                        return created
            except NotReady as error:
                self._notes.block("WorkspaceNotReady", str(error))
            except KubeError as error:
                # A request whose response was lost, or a previous runner's, has already created the Job.
                if error.reason == "AlreadyExists":
                    return None
                if error.is_invalid and not error.is_denied:
                    raise HandlerFailed(f"Kubernetes rejected the request: {error.message}") from None
                if error.is_denied:
                    remedy = await self._workspace.quota_remedy(error)
                    self._notes.block("JobRefused", pods.without_subject(error.message) + remedy)
                else:
                    self._notes.block("KubernetesUnavailable", f"waiting for the Kubernetes API: {error}")
            self._check_start_timeout(self._notes.cause)
            self._since = None
            await asyncio.sleep(min(max(self._waited_s() / 4, cluster.RETRY_S), STARTING_RECHECK_S * 2))
            if is_first and 0 < stored.expires_at_ms <= _CLOCK.wall_ms():
                raise HandlerFailed(
                    with_detail("the job expired before it could start", self._notes.cause), permanent=True
                )

    def _render(self, attempt: render.AttemptId, replacement: int, payload: bytes) -> Live:
        return delivery.render(
            self._cluster.pool,
            self._handler,
            self._job,
            payload,
            attempt_id=attempt,
            nodes=self._lineage,
            notes=self._notes,
            timeout_s=self._deadline.pod_timeout_s(),
            store_labels=self._store_labels,
            replacement=replacement,
        )

    async def _follow(self, name: str, view: JobView) -> object:
        disruption = ""
        while True:
            is_overdue = 0 < self._handler.start_timeout_seconds <= self._waited_s()
            live, job_pods = await self._observe(name, view, must_read=bool(disruption) or is_overdue)
            if live is None or pods.is_deleting(live):
                # Deleting a Job stops a CronJob's run, so it also stops the run of a resource that replaces one.
                is_final = self._handler.owner is not None
                raise HandlerFailed(f"Job {name} was deleted before it finished", permanent=is_final)
            if not self._store_labels.items() <= live["metadata"]["labels"].items():
                # The Job predates an upgrade or a restore. From now on, this store decides when it stops.
                await self._unless_denied(lambda: self._cluster.patch_job(name, self._store_labels))
            self._copy_log(name, job_pods)
            if job_pods and not (disruption or attempts.recorded_failure(live)):
                await self._unless_denied(partial(self._cleaner.record_failure, job_pods[-1]))
            if attempts.exceeded_deadline(live):
                raise pod_ran_out_of_time(self._notes.cause)
            # A Job from version 0.2 replaces a disrupted pod by itself.
            if "podFailurePolicy" not in live["spec"]:
                disruption = disruption or attempts.disruption(live, job_pods)
            if disruption:
                if not self._must_wait_for(job_pods):
                    await self._drain_log(0 if job_pods and not pod_status.is_finished(job_pods[-1]) else _LOG_DRAIN_S)
                    raise _Disrupted(disruption)
                await wait_for(view.changed, STARTING_RECHECK_S)
            elif (condition := attempts.ending(live)) is not None:
                return await self._outcome(live, job_pods, has_succeeded=condition["type"] == "Complete")
            elif job_pods and attempts.has_succeeded(live, job_pods[-1], _CLOCK.wall_ms()):
                return await self._outcome(live, job_pods, has_succeeded=True)
            elif not job_pods or attempts.is_starting(job_pods[-1]):
                cause = await self._report_start(live, job_pods[-1] if job_pods else None)
                if is_overdue:
                    self._check_start_timeout(cause)
                recheck_s = min(max(STARTING_RECHECK_S * self._cluster.pace, self._waited_s() / 20), RECHECK_S)
                await wait_for(view.changed, min(recheck_s, self._handler.start_timeout_seconds or RECHECK_S))
            else:
                self._check_running(live, job_pods[-1])
                await wait_for(view.changed, RECHECK_S)

    async def _observe(self, name: str, view: JobView, *, must_read: bool) -> tuple[Live | None, Sequence[Live]]:
        """Return the Job and its pods. The watches can say that they are under way, but anything else is read."""
        view.changed.clear()
        live, job_pods = view.job, view.pods
        if live is not None and not (must_read or view.is_doubtful):
            if attempts.is_under_way(live, job_pods):
                return live, job_pods
            is_alone = len(job_pods) == 1 and not pods.is_deleting(live)
            if is_alone and attempts.has_succeeded(live, job_pods[0], _CLOCK.wall_ms()):
                # A success is decided by the pod alone.
                pod = await self._patiently(partial(self._cluster.find_pod, job_pods[0]["metadata"]["name"]))
                if pod is not None and attempts.has_succeeded(live, pod, _CLOCK.wall_ms()):
                    return live, [pod]
        live = await self._patiently(lambda: self._cluster.find_job(name))
        listed = await self._patiently(lambda: self._cluster.pods(f"{render.JOB_NAME}={name}")) if live else []
        view.replace(live, listed)
        return live, listed

    def _copy_log(self, name: str, job_pods: Sequence[Live]) -> None:
        latest = job_pods[-1] if job_pods else None
        if latest is not None and (self._log is None or self._log.name != latest["metadata"]["name"]):
            if self._log is not None:
                self._log.update(None)
            self._notes.progress.kubernetes_job = name
            self._log = PodLog(self._cluster, self._job, self._notes, latest)
            self._copies.append(asyncio.create_task(self._log.copy()))
        if self._log is not None:
            self._log.update(latest)

    async def _drain_log(self, timeout_s: float) -> None:
        if self._copies:
            await asyncio.wait(self._copies, timeout=timeout_s)
        for task in self._copies:
            task.cancel()

    def _check_running(self, live: Live, pod: Live) -> None:
        self._starting_since = None
        if problem := attempts.running_problem(pod, pod_status.main_containers(live["spec"]["template"])[0]):
            self._notes.block(*problem)
        else:
            self._notes.unblock()

    async def _report_start(self, live: Live, pod: Live | None) -> str:
        """Report what delays the pod, and return it."""
        recently = time.monotonic() - STARTING_RECHECK_S / 2
        waited_s, timeout_s = self._waited_s(), self._handler.start_timeout_seconds
        cause = attempts.start_problem(pod) if pod else "the Job is suspended" if live["spec"].get("suspend") else ""
        if cause or waited_s >= STARTING_RECHECK_S:
            cause = await self._patiently(lambda: self._workspace.start_problem(live, recently)) or cause
        if not cause and waited_s >= min(STARTING_RECHECK_S, timeout_s or STARTING_RECHECK_S):
            cause = pods.without_subject(
                await self._patiently(lambda: self._cluster.last_warning(pod or live, recently))
            )
        if not cause and waited_s >= SLOW_START_S:
            node = pod["spec"].get("nodeName") if pod else None
            cause = f"node {node} has not started its containers" if node else "Kubernetes has not placed it on a node"
        if cause:
            self._notes.block("PodNotStarting", f"the pod cannot start yet: {cause}")
        else:
            self._notes.unblock()
        return cause

    def _waited_s(self) -> float:
        now = asyncio.get_running_loop().time()
        self._starting_since = self._starting_since or now
        return now - self._starting_since

    def _check_start_timeout(self, cause: str) -> None:
        if 0 < (timeout_s := self._handler.start_timeout_seconds) <= self._waited_s():
            raise HandlerFailed(with_detail(f"the pod did not start within {timeout_s} seconds", cause))

    async def _outcome(self, live: Live, job_pods: Sequence[Live], *, has_succeeded: bool) -> object:
        self._notes.unblock()
        if has_succeeded:
            self.succeeded_job = live["metadata"]["name"]
            # Copying the log can take a while, during which the pod could be deleted.
            result = await pod_results.read(
                self._cluster, self._job, self._notes, live, job_pods, self._log, max_wait_s=self._log_max_wait_s()
            )
            await self._drain_log(_LOG_DRAIN_S)
            return result
        await self._drain_log(_LOG_DRAIN_S)
        failure = attempts.recorded_failure(live) or pod_status.failure(job_pods)
        raise failure.as_error(self._handler, self._log.writer.last_line if self._log else "")

    def _log_max_wait_s(self) -> float:
        """Stop waiting for a log before a time limit would fail an attempt whose pod has succeeded."""
        deadlines_s = (self._deadline.at_s, self._job.deadline and self._job.deadline.timestamp())
        margin_s = _DEADLINE_MARGIN_S + pod_results.LOG_TRIES * cluster.RETRY_S
        return min([pod_results.LOG_OUTAGE_S, *(end - _now_s() - margin_s for end in deadlines_s if end)])

    async def _patiently(self, call: Callable[[], Awaitable[T]]) -> T:
        async def in_turn() -> T:
            async with self._cluster.turns[self._job.queue]:
                return await call()

        return await patiently(in_turn, self._notes.block)

    async def _unless_denied(self, change: Callable[[], Awaitable[None]]) -> None:
        """Make a change that the attempt can do without if a policy forbids it."""

        async def request() -> None:
            try:
                await change()
            except KubeError as error:
                if not error.is_denied:
                    raise
                self._notes.warn(error.message)

        await self._patiently(request)


def _now_s() -> float:
    return _CLOCK.wall_ms() / 1_000
