"""Deletes the Jobs of attempts that have ended, and limits how long finished Jobs are kept."""

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Any, Final

import structlog

from anvilmq import Anvil, errors
from anvilmq_operator import model
from anvilmq_operator.clients.events import Events
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan import pods
from anvilmq_operator.plan.pods import Live
from anvilmq_operator.plan.pools import attempts
from anvilmq_operator.runner.cluster import Cluster
from anvilmq_operator.runner.failures import Failures
from anvilmq_operator.runner.quota_line import held_for
from anvilmq_pods import attempt as render
from anvilmq_pods import pod_status
from anvilmq_pods.attempt import AttemptId
from anvilmq_pods.handlers import MANAGED_POOL, POOL_LABEL
from anvilmq_pods.predecessors import Kind, Predecessor
from anvilmq_proto.v1 import job_service_pb2, scheduler_service_pb2, system_service_pb2, types_pb2

SWEEP_S: Final = 10.0
_SETTLE_S: Final = 0.5
"""Time for the broker to record an outcome before a sweep looks at it. A sweep that is too early
has no effect.
"""
COMPLETION_S: Final = 600.0
"""How long the Job of a successful pod is left to `retire`. A busy Job controller can take minutes
to complete it.
"""
_UNREPORTED: Final = f"!{render.REPORTED}"
_OVERLAPPING: Final = (
    scheduler_service_pb2.CONCURRENCY_POLICY_ALLOW,
    scheduler_service_pb2.CONCURRENCY_POLICY_COALESCE,
)

_log = structlog.get_logger("anvilmq.runner")


class Cleaner:
    """Cleans up the Kubernetes Jobs whose attempts have ended in the broker.

    A sweep checks every Job that is not yet labelled as reported against the broker, so it also
    catches up after a restart. To retire a finished Job is to add that label, or to delete the Job
    if its handler's history is full.
    """

    def __init__(self, cluster: Cluster, app: Anvil, failures: Failures) -> None:
        self._failures = failures
        self._cluster = cluster
        self._app = app
        self._sweep_requested = asyncio.Event()
        self._succeeded: dict[str, float] = {}
        """The time at which each Job was passed to `retire_soon`, by name."""
        self._retire_requested = asyncio.Event()
        self._events = Events(cluster.kube, cluster.clock, cluster.pool.name)

    def sweep_soon(self) -> None:
        """Start a sweep early, because an attempt has ended."""
        self._sweep_requested.set()

    def retire_soon(self, name: str) -> None:
        """Have `retire` clean up a Job whose pod has succeeded. A sweep takes more requests."""
        self._succeeded[name] = self._cluster.now()
        self._retire_requested.set()

    async def retire(self) -> None:
        """Retire the Jobs that were passed to `retire_soon`, a batch at a time, until cancelled.

        Their pods have succeeded, but each must wait until Kubernetes marks it as complete and its
        attempt has ended.
        """
        while True:
            # Without a new success, the timeout rechecks the Jobs that are slow to complete.
            await self._cluster.wait_for(self._retire_requested, SWEEP_S)
            if not self._succeeded:
                continue
            # A Job is usually complete a second after its pod.
            await self._cluster.clock.sleep(2 * _SETTLE_S * self._cluster.load_factor)
            try:
                await self._retire_completed()
            except (KubeError, errors.AnvilError) as error:
                _log.warning("sweep_failed", error=str(error))
                self._succeeded.clear()  # The sweep takes these Jobs over.
            self._plan_next_batch()

    async def _retire_completed(self) -> None:
        """Retire the Jobs in `_succeeded` that are complete and whose attempts have ended."""
        completed = await self._cluster.completed_jobs()
        candidates = [job for job in completed if job["name"] in self._succeeded]
        ended = await self._apply_to_each(self._needs_cleanup, candidates)
        await self._retire([(job, "succeeded") for job in ended])
        for job in ended:
            del self._succeeded[job["name"]]

    def _plan_next_batch(self) -> None:
        """Leave slow Jobs to the sweep, and have `retire` check again soon if a recent one remains.

        `_succeeded` maps the name of each Job that awaits retirement to when its pod's success was
        noticed.
        """
        now = self._cluster.now()
        cutoff = now - COMPLETION_S
        self._succeeded = {name: at for name, at in self._succeeded.items() if at > cutoff}
        has_recent_success = any(at > now - SWEEP_S for at in self._succeeded.values())
        if has_recent_success:
            self._retire_requested.set()  # Its Job will probably complete soon.

    async def run(self) -> None:
        """Sweep periodically, or sooner after `sweep_soon`, until cancelled. A busy runner sweeps
        less often.
        """
        while True:
            try:
                await self._sweep_all(
                    await self._cluster.jobs(self._cluster.own_selector, _UNREPORTED)
                )
            except KubeError as error:
                _log.warning("sweep_failed", error=str(error))
            await self._cluster.wait_for(self._sweep_requested, SWEEP_S * self._cluster.load_factor)
            # Let the broker record the outcome that prompted the sweep.
            await self._cluster.clock.sleep(_SETTLE_S)

    async def _sweep_all(self, jobs: Sequence[Mapping[str, Any]]) -> None:
        """Stop the unfinished Jobs whose attempts have ended, and retire the finished ones."""
        finished: list[tuple[Live, str]] = []  # `_sweep` appends each finished Job and its outcome.
        try:
            await self._apply_to_each(lambda metadata: self._sweep(metadata, finished), jobs)
        except errors.AnvilError as error:
            _log.warning("sweep_failed", error=str(error))
            # The broker may be down. Save each pod's failure on its Job, in case the pod is deleted
            # during the outage. The pod watch normally reports failures, but it could be stuck
            # unnoticed: its periodic check covers only the pods of running attempts, and no
            # attempts run while the broker is down. So list the failed pods directly.
            async for pod in self._cluster.failed_pods():
                self._failures.note(pod)
        await self._retire(finished)

    async def _sweep(self, metadata: Live, finished: list[tuple[Live, str]]) -> None:
        """Check one Job against the broker, and start its clean-up if its attempt has ended there.

        If the Job is still active in Kubernetes, stop it. Otherwise, append it to `finished` with
        its outcome. A Job that this runner is following is only given a missing STORE_ID label.
        """
        name = metadata["name"]
        if name in self._cluster.followed_jobs:
            # STORE_ID identifies the broker's database. A broker that could not store an ID
            # reports none, so add it later.
            if render.STORE_ID not in metadata["labels"] and (labels := await self.store_labels()):
                await self._cluster.patch_job(name, labels)
        elif job := await self._read_if_needs_cleanup(metadata):
            is_active_in_kubernetes = attempts.finished_condition(job) is None
            if is_active_in_kubernetes:
                await self._stop(job)
            else:
                finished.append((metadata, "succeeded" if attempts.is_complete(job) else "failed"))

    async def _apply_to_each(
        self, action: Callable[[Live], Awaitable[object]], jobs: Iterable[Live]
    ) -> list[Live]:
        """Run an action on each Job's metadata concurrently, and return the Jobs for which its
        result is true.

        A KubeError is logged and skips that Job. An AnvilError cancels the other actions and is
        raised.
        """
        selected: list[Live] = []

        async def apply(metadata: Live) -> None:
            """Run the action on one Job, within the concurrency limit. Add the Job to `selected` on
            a true result.
            """
            async with self._cluster.cleanup_turns:
                try:
                    if await action(metadata):
                        selected.append(metadata)
                except KubeError as error:
                    _log.warning("sweep_failed", kubernetes_job=metadata["name"], error=str(error))

        try:
            async with asyncio.TaskGroup() as tasks:
                for metadata in jobs:
                    tasks.create_task(apply(metadata))
        except ExceptionGroup as group:
            raise group.exceptions[0] from None
        return selected

    async def stop_ended(
        self, predecessors: Sequence[Predecessor], scheduler: str | None
    ) -> list[Live]:
        """Delete leftover Jobs before a new pod starts, and return the pods that it must wait for.

        A leftover Job is still active in Kubernetes although its attempt has ended in the broker.
        The pods are listed separately, because they can outlive a Job or a pool that someone has
        deleted.

        Args:
            predecessors: Label selectors for the earlier Jobs and pods that the new pod must not
                overlap with, such as those of its job's previous attempts.
            scheduler: The name of the scheduler that started the new pod's job, if any. It is
                always set if there is a predecessor of kind SCHEDULER.
        """
        stopping: list[Live] = []
        for kind, selector in predecessors:
            policy: int | None = None
            if kind is Kind.SCHEDULER:
                policy = await self._concurrency_policy(scheduler or "")
            if policy in _OVERLAPPING:
                continue  # The scheduler lets its runs overlap.
            is_replaced = policy == scheduler_service_pb2.CONCURRENCY_POLICY_REPLACE
            await self._stop_jobs(selector, is_replaced=is_replaced)
            for pod in await self._cluster.pods(selector):
                must_wait = await self._must_wait_for(pod, is_same_job=kind is Kind.OWN_JOB)
                if must_wait:
                    stopping.append(pod)
        return stopping

    async def _must_wait_for(self, pod: Live, *, is_same_job: bool) -> bool:
        """Return whether a new pod must wait for this earlier pod to stop."""
        if pod_status.is_finished(pod):
            return False
        if is_same_job:
            return True
        # Wait for another job's pod only if it is terminating, or should be because its attempt
        # has ended.
        return pods.is_deleting(pod) or await self._has_ended(pod["metadata"])

    async def _stop_jobs(self, selector: str, *, is_replaced: bool) -> None:
        """Delete the matching Jobs that are still active after their attempts ended in the broker.

        Some Jobs, such as those from before a restore of the broker's data, are normally allowed to
        finish. `is_replaced` means that the scheduler's concurrency policy is Replace, which
        deletes those too.
        """
        has_stopped_any = False
        for metadata in await self._cluster.jobs(selector, _UNREPORTED):
            job = await self._read_if_needs_cleanup(metadata)
            if job is None:
                continue
            is_active_in_kubernetes = attempts.finished_condition(job) is None
            if is_active_in_kubernetes:
                has_stopped_any |= await self._stop(job, is_replaced=is_replaced)
        if has_stopped_any:
            # The Job controller may have been creating a pod. Let it appear before the caller lists
            # the pods.
            await self._cluster.clock.sleep(_SETTLE_S)

    async def fetch(
        self, job_id: str, view: types_pb2.JobView = types_pb2.JOB_VIEW_BASIC
    ) -> types_pb2.Job:
        """Return the broker's view of a job. Raises AnvilError."""
        request = job_service_pb2.GetJobRequest(job_id=job_id, view=view)
        return (await self._app.client.call(job_service_pb2.GetJobResponse, request)).job

    async def server_info(self) -> system_service_pb2.GetServerInfoResponse:
        """Return the broker's description of itself. Raises AnvilError."""
        request = system_service_pb2.GetServerInfoRequest()
        return await self._app.client.call(system_service_pb2.GetServerInfoResponse, request)

    async def store_labels(self) -> dict[str, str]:
        """Return the label that identifies the broker's data. Raises AnvilError."""
        info = await self.server_info()
        return {render.STORE_ID: info.store_id} if info.store_id else {}

    async def _concurrency_policy(self, name: str) -> int | None:
        request = scheduler_service_pb2.GetSchedulerRequest(name=name)
        try:
            response = await self._app.client.call(
                scheduler_service_pb2.GetSchedulerResponse, request
            )
        except errors.NotFound, errors.PermissionDenied:
            return None
        return response.scheduler.spec.concurrency_policy

    async def _has_ended(self, metadata: Mapping[str, Any]) -> bool:
        """Return whether the broker no longer needs the attempt that a Job or pod belongs to."""
        try:
            attempt = AttemptId.of(metadata["labels"])
        except KeyError, ValueError:
            return False  # Someone has copied or relabelled the object, so it is theirs.
        try:
            return not attempts.is_current(attempt, await self.fetch(attempt.job_id))
        except errors.NotFound, errors.InvalidArgument:
            return True
        except errors.PermissionDenied as error:
            # A scheduled flow can span pools whose tokens cover different queues.
            _log.warning("job_not_readable", kubernetes_job=metadata["name"], error=str(error))
            return False

    async def _needs_cleanup(self, metadata: Live) -> bool:
        """Return whether a Job still has to be cleaned up, and its attempt has ended."""
        is_ours = metadata["labels"].keys() & {render.TTL, render.KEEP}
        return (
            bool(is_ours) and not metadata["deletionTimestamp"] and await self._has_ended(metadata)
        )

    async def _read_if_needs_cleanup(self, metadata: Live) -> Live | None:
        """Read and return the whole Job if its attempt has ended in the broker.

        Returns None if the attempt has not ended, the Job is already cleaned up, or its pod has
        succeeded and the `retire` loop is going to clean it up.
        """
        if metadata["name"] in self._succeeded or not await self._needs_cleanup(metadata):
            return None
        job = await self._cluster.find_job(metadata["name"])
        is_cleaned_up = (
            job is None
            or pods.is_deleting(job)
            or render.REPORTED in job["metadata"].get("labels", {})
        )
        return None if is_cleaned_up else job

    async def _stop(self, job: Live, *, is_replaced: bool = False) -> bool:
        """Delete an obsolete Job that has not finished, unless it may finish. Return whether it was
        deleted.
        """
        name = job["metadata"]["name"]
        labels = job["metadata"]["labels"]
        if any(
            pods.phase(pod) == "Succeeded"
            for pod in await self._cluster.pods(f"{render.JOB_NAME}={name}")
        ):
            self.retire_soon(name)  # Kubernetes is about to mark the Job as complete.
            return False
        # A Job that waits for its turn has no pod to spare, and no attempt would resume it.
        if not is_replaced and not held_for(job) and await self._spare(job["metadata"]):
            return False
        _log.info("attempt_stopped", job_id=labels[render.JOB_ID], kubernetes_job=name)
        await self._cluster.delete_job(job["metadata"])
        return True

    async def _spare(self, metadata: Mapping[str, Any]) -> bool:
        """Return whether a Job that the broker does not need may finish, because no stop was
        requested.
        """
        name = metadata["name"]
        labels = metadata["labels"]
        owners = metadata.get("ownerReferences", ())
        if not owners and labels.get(POOL_LABEL) == MANAGED_POOL:
            return True  # Its owner was deleted with --cascade=orphan.
        # The identity is read after the job, so that a restore between the two reads spares the
        # pod.
        if labels.get(render.STORE_ID) in (None, (await self.store_labels()).get(render.STORE_ID)):
            return False
        with contextlib.suppress(errors.NotFound, errors.InvalidArgument):
            job = await self.fetch(labels[render.JOB_ID])
            is_cancelled = (
                job.cancel_requested
                or job.finish_reason == types_pb2.FINISH_REASON_CANCEL_REQUESTED
            )
            if is_cancelled and job.starts_before_retry >= AttemptId.of(labels).starts_before_retry:
                return False
        if owners and render.SPARED not in labels:
            await self._cluster.patch_job(name, {render.SPARED: "true"})
            owner = model.resource(
                owners[0]["kind"], {"metadata": owners[0] | {"namespace": metadata["namespace"]}}
            )
            message = (
                f"the broker's data was replaced while Job {name} was running; "
                "the Job will finish, but the broker may not record its result"
            )
            await self._events.post(owner, "StoreReplaced", message, warning=True)
        return True

    async def _retire(self, finished: Iterable[tuple[Live, str]]) -> None:
        """Mark finished Jobs as reported, and delete the Jobs that exceed their handlers'
        histories.
        """
        histories = defaultdict[tuple[str | None, str, str], list[Live]](list)
        for metadata, outcome in finished:
            succeeded, _, failed = metadata["labels"].get(render.KEEP, "").partition("-")
            limit = succeeded if outcome == "succeeded" else failed
            histories[metadata["labels"].get(render.HANDLER_HASH), outcome, limit].append(metadata)
        await asyncio.gather(
            *(self._add_to_history(jobs, *history) for history, jobs in histories.items())
        )

    async def _add_to_history(
        self, jobs: list[Live], handler: str | None, outcome: str, limit: str
    ) -> None:
        """Label newly finished Jobs as reported, and delete the handler's oldest Jobs beyond its
        history limit.

        Args:
            jobs: The metadata of Jobs that have the same handler and outcome.
            handler: The value of their HANDLER_HASH label.
            outcome: Either "succeeded" or "failed".
            limit: How many such Jobs to keep, as text from a label. Anything but a number means no
                limit.
        """

        async def report(metadata: Live) -> None:
            """Label a Job as reported. Its TTL is set only now, so that it cannot expire with an
            unread outcome.
            """
            ttl = metadata["labels"].get(render.TTL, "")
            fields: dict[str, Any] = (
                {"spec": {"ttlSecondsAfterFinished": int(ttl)}} if ttl.isdecimal() else {}
            )
            labels = {render.REPORTED: "true", render.OUTCOME: outcome}
            await self._cluster.patch_job(metadata["name"], labels, **fields)

        if not limit.isdecimal():
            await self._apply_to_each(report, jobs)
            return
        kept, excess = _split_newest(jobs, int(limit))
        await self._apply_to_each(report, kept)
        # List the history only after labelling the new Jobs. If two calls run concurrently, the
        # later one then sees the Jobs of both, and enforces the limit.
        excess += await self._find_excess_history(handler, outcome, int(limit))
        # "Background" deletion does not wait for the Jobs' pods, which have already finished.
        await self._apply_to_each(
            lambda metadata: self._cluster.delete_job(metadata, "Background"), excess
        )

    async def _find_excess_history(
        self,
        handler: str | None,
        outcome: str,
        limit: int,
    ) -> list[Live]:
        """Return a handler's reported Jobs with this outcome, except for the newest `limit`.

        If the Jobs cannot be listed, this logs the error and returns none.
        """
        selector = f"{render.HANDLER_HASH}={handler},{render.OUTCOME}={outcome}"
        try:
            async with self._cluster.cleanup_turns:  # This limits concurrent clean-up requests.
                history = await self._cluster.jobs(selector)
        except KubeError as error:
            _log.warning("sweep_failed", error=str(error))
            return []
        remaining = (job for job in history if not job["deletionTimestamp"])
        _, oldest = _split_newest(remaining, limit)
        return oldest


def _split_newest(jobs: Iterable[Live], count: int) -> tuple[list[Live], list[Live]]:
    """Return the newest Jobs, and the others."""
    ordered = sorted(jobs, key=lambda job: (job["creationTimestamp"], job["name"]), reverse=True)
    return ordered[:count], ordered[count:]
