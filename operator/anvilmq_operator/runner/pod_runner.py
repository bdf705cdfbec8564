"""Runs each attempt of a pod handler as a Kubernetes Job."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from datetime import UTC, datetime
from typing import Final, TypeVar

from anvilmq import Anvil, errors
from anvilmq.context import Job
from anvilmq.outcomes import HandlerFailed, Release
from anvilmq.runner import catch_all, details
from anvilmq.runner.output import ResultBuffer, with_detail
from anvilmq_operator import model
from anvilmq_operator.clients import observe
from anvilmq_operator.clients.kube import Kube
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan import attempts
from anvilmq_operator.plan.pods import Live
from anvilmq_operator.pools import Handler, Pool
from anvilmq_operator.render import attempt as render
from anvilmq_operator.runner.cleanup import Cleaner
from anvilmq_operator.runner.cluster import Cluster, patiently, wait_for
from anvilmq_operator.runner.pod_logs import PodLog
from anvilmq_operator.settings import Access
from anvilmq_operator.telemetry import Telemetry

T = TypeVar("T")

RECHECK_S: Final = 30.0
"""A running Job is read this often, in case a watch has missed a change."""
STARTING_RECHECK_S: Final = 5.0
"""Some reasons for not starting appear only in Events, which are not watched."""
_LOG_DRAIN_S: Final = 30.0
_MAX_NOTES: Final = 100


@contextlib.asynccontextmanager
async def started(pool: Pool, access: Access, app: Anvil) -> AsyncIterator[PodRunner]:
    """Provide a PodRunner, and run its watches and sweeps. A crash in one of them is raised in the block."""
    cluster = Cluster(pool, access, Kube(access, Telemetry()))
    cleaner = Cleaner(cluster, app)
    try:
        async with asyncio.TaskGroup() as tasks:
            background = [tasks.create_task(cluster.watch()), tasks.create_task(cleaner.run())]
            yield PodRunner(cluster, cleaner)
            for task in background:
                task.cancel()
    except ExceptionGroup as group:
        raise group.exceptions[0] from None
    finally:
        await cluster.close()


class PodRunner:
    """Creates handlers, and makes them release their jobs when the runner stops."""

    def __init__(self, cluster: Cluster, cleaner: Cleaner) -> None:
        self._cluster = cluster
        self._cleaner = cleaner
        self._stopping = asyncio.get_running_loop().create_future()

    @property
    def is_busy(self) -> bool:
        """Whether a handler is following a Job."""
        return bool(self._cleaner.held)

    def hand_over(self) -> None:
        """Release every job and leave its pod running, so that the next runner adopts it."""
        if not self._stopping.done():
            self._stopping.set_result(None)

    def handler_for(self, handler: Handler) -> catch_all.Handler:
        """Return the function that runs the handler's jobs."""

        async def run(job: Job, payload: bytes) -> object:
            task = asyncio.create_task(_Attempt(self._cluster, self._cleaner, handler, job).run(payload))
            try:
                await asyncio.wait([task, self._stopping], return_when=asyncio.FIRST_COMPLETED)
                if not task.done():
                    raise Release("the runner is stopping, and the next one will adopt the pod")
                return task.result()
            finally:
                task.cancel()
                await asyncio.gather(task, return_exceptions=True)
                # If the job was cancelled or has timed out, the sweep deletes its Job.
                self._cleaner.sweep_soon()

        return run


class _Attempt:
    """Creates or adopts one Job, and follows it until it finishes."""

    def __init__(self, cluster: Cluster, cleaner: Cleaner, handler: Handler, job: Job) -> None:
        self._cluster = cluster
        self._cleaner = cleaner
        self._handler = handler
        self._job = job
        self._log: PodLog | None = None
        self._copies: list[asyncio.Task[None]] = []
        self._noted: set[str] = set()
        self._starting_since: float | None = None

    async def run(self, payload: bytes) -> object:
        try:
            attempt = await self._identify()
            name = attempt.job_name(self._handler.name)
            self._cleaner.held.append(name)
            try:
                with self._cluster.changes(name) as changed:
                    await self._create(attempt, payload)
                    return await self._follow(name, changed)
            finally:
                self._cleaner.held.remove(name)
        except KubeError as error:
            raise HandlerFailed(f"Kubernetes rejected the request: {error.message}") from None
        except errors.PermissionDenied as error:
            raise HandlerFailed(f"{error}; give the pool's token the read and work scopes") from None
        finally:
            for task in self._copies:
                task.cancel()
            await asyncio.gather(*self._copies, return_exceptions=True)

    async def _identify(self) -> render.AttemptId:
        job = self._job
        # This also proves that the token can read jobs, without which no pod would ever be cleaned up.
        stored = await self._patiently(lambda: self._cleaner.fetch(job.id))
        return render.AttemptId(job.id, job.attempt, stored.starts_before_retry)

    async def _create(self, attempt: render.AttemptId, payload: bytes) -> None:
        job, cluster = self._job, self._cluster
        # The payload or template may have changed since the Job was created, so adoption must not depend on them.
        if job.starts > 1:
            existing = await self._patiently(lambda: cluster.find_job(attempt.job_name(self._handler.name)))
            if existing is not None:
                return
        labels = render.relations(job.id, job.queue, job.group_id, job.scheduler)
        related = {name: value for name, value in labels.items() if job.starts > 1 or name != render.JOB_ID}
        await self._patiently(lambda: self._cleaner.wait_for_predecessors(related, self._note))
        timeout_s = max(1, math.ceil((job.deadline - datetime.now(UTC)).total_seconds())) if job.deadline else None
        try:
            manifest = render.job(
                cluster.pool,
                self._handler,
                attempt,
                labels=labels,
                variables=details.variables(job),
                payload=payload,
                timeout_s=timeout_s,
            )
            await self._patiently(lambda: cluster.kube.create("Job", manifest))
        except render.PayloadUnusable as error:
            raise HandlerFailed(str(error), permanent=True) from None
        except model.Malformed as error:
            raise HandlerFailed(f"the handler's pod template is invalid: {error}") from None
        except KubeError as error:
            # A request whose response was lost, or a previous runner's, has already created the Job.
            if error.reason != "AlreadyExists":
                raise

    async def _follow(self, name: str, changed: asyncio.Event) -> object:
        while True:
            live = await self._patiently(lambda: self._cluster.find_job(name))
            if live is None or "deletionTimestamp" in live["metadata"]:
                raise HandlerFailed(f"Job {name} was deleted before it finished")
            pods = await self._patiently(lambda: self._cluster.pods_of(name))
            self._copy_log(pods)
            if (condition := attempts.ending(live)) is not None:
                return await self._outcome(condition, pods)
            current = attempts.current_pod(pods)
            if current is None or attempts.is_starting(current):
                await self._check_start(live, current)
                await wait_for(changed, min(STARTING_RECHECK_S, self._handler.start_timeout_seconds or RECHECK_S))
            else:
                self._starting_since = None
                await wait_for(changed, RECHECK_S)

    def _copy_log(self, pods: Sequence[Live]) -> None:
        latest = pods[-1] if pods else None
        if latest is not None and (self._log is None or self._log.name != latest["metadata"]["name"]):
            if self._log is not None:
                self._log.update(None)
            self._log = PodLog(self._cluster, self._job, latest)
            self._copies.append(asyncio.create_task(self._log.copy()))
        if self._log is not None:
            self._log.update(latest)
        if latest is not None and attempts.is_disrupted(latest):
            self._note(f"pod {latest['metadata']['name']} was evicted, and will be replaced without using an attempt")

    async def _check_start(self, live: Live, pod: Live | None) -> None:
        """Log what delays the pod, and fail the attempt if it has taken too long."""
        now, timeout_s = asyncio.get_running_loop().time(), self._handler.start_timeout_seconds
        self._starting_since = self._starting_since or now
        waited_s = now - self._starting_since
        cause = attempts.start_problem(pod) if pod else "the Job is suspended" if live["spec"].get("suspend") else ""
        if not cause and waited_s >= min(STARTING_RECHECK_S, timeout_s or STARTING_RECHECK_S):
            cause = await observe.last_warning(self._cluster.kube, pod or live)
        if cause:
            self._note(f"the pod cannot start yet: {cause}")
        if 0 < timeout_s <= waited_s:
            raise HandlerFailed(with_detail(f"the pod did not start within {timeout_s} seconds", cause))

    async def _outcome(self, condition: Live, pods: Sequence[Live]) -> object:
        if self._copies:
            await asyncio.wait(self._copies, timeout=_LOG_DRAIN_S)
        if condition["type"] == "Complete":
            message, result = attempts.result(pods), ResultBuffer()
            if message is None:
                self._note("the pod succeeded, but was deleted before its result could be read")
            result.feed((message or "").encode())
            return result.result(self._job)
        failure = attempts.failure(condition, pods)
        detail = failure.detail or (self._log.writer.last_line if self._log and failure.exit_code else "")
        permanent = failure.exit_code in self._handler.permanent_exit_codes
        raise HandlerFailed(with_detail(failure.summary, detail), permanent=permanent)

    async def _patiently(self, call: Callable[[], Awaitable[T]]) -> T:
        return await patiently(call, self._note)

    def _note(self, message: str) -> None:
        """Add a warning to the job's log, once for each message."""
        if message not in self._noted and len(self._noted) < _MAX_NOTES:
            self._noted.add(message)
            self._job.log(message, level="warning")
