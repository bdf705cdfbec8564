"""Starts the attempts of pod handlers, and hands them over when the runner stops."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Coroutine
from typing import Any

from anvilmq import Anvil
from anvilmq.context import Job
from anvilmq.outcomes import Release
from anvilmq_common.tasks import essential
from anvilmq_handlers import adoption, catch_all
from anvilmq_operator.clients.kube import Kube
from anvilmq_operator.clock import Clock
from anvilmq_operator.runner import removed_history, workspace_expiry
from anvilmq_operator.runner.cleanup import Cleaner
from anvilmq_operator.runner.cluster import Cluster
from anvilmq_operator.runner.failures import Failures
from anvilmq_operator.runner.pod_attempt import PodAttempt
from anvilmq_operator.runner.quota_line import QuotaLine
from anvilmq_operator.runner.watches import Watches
from anvilmq_operator.settings import Access
from anvilmq_operator.telemetry import Telemetry
from anvilmq_pods.handlers import MANAGED_POOL, Handler, Pool


@contextlib.asynccontextmanager
async def started(pool: Pool, access: Access, app: Anvil, clock: Clock) -> AsyncIterator[PodRunner]:
    """Provide a PodRunner, and run its watches and sweeps. The block raises if one of them ends."""
    cluster = Cluster(pool, Kube(access, Telemetry()), clock)
    failures = Failures(cluster)
    cleaner = Cleaner(cluster, app, failures)
    watches = Watches(cluster, failures)
    line = QuotaLine(cluster)
    try:
        async with asyncio.TaskGroup() as tasks:
            loops = (watches.run(), failures.run(), cleaner.run(), cleaner.retire(), line.run())
            background = [tasks.create_task(loop) for loop in loops]
            if pool.name == MANAGED_POOL:
                # Only the runner of the operator's own pool deletes the volumes of finished flows.
                background.append(tasks.create_task(workspace_expiry.collect(cluster, cleaner)))
                background.append(tasks.create_task(removed_history.trim(cluster)))
            with essential(*background):
                yield PodRunner(cluster, watches, cleaner, failures, line, app, tasks)
            for task in background:
                task.cancel()
    except ExceptionGroup as group:
        raise group.exceptions[0] from None
    finally:
        await cluster.close()


class PodRunner:
    """Creates handlers, and makes them release their jobs when the runner stops."""

    def __init__(
        self,
        cluster: Cluster,
        watches: Watches,
        cleaner: Cleaner,
        failures: Failures,
        line: QuotaLine,
        app: Anvil,
        tasks: asyncio.TaskGroup,
    ) -> None:
        self.cluster = cluster
        self.watches = watches
        self.tasks = tasks
        self.line = line
        self._cleaner = cleaner
        self._failures = failures
        self._app = app
        self._stopping = asyncio.get_running_loop().create_future()
        """Resolved by `hand_over`, when the runner stops."""

    @property
    def is_busy(self) -> bool:
        """Whether a handler is following a Job."""
        return bool(self.cluster.followed_jobs)

    def hand_over(self) -> None:
        """Release every job and leave its pod running, so that the next runner adopts it."""
        if not self._stopping.done():
            self._stopping.set_result(None)

    def handler_for(self, handler: Handler) -> catch_all.Handler:
        """Return the function that runs the handler's jobs."""

        async def run(job: Job, payload: bytes) -> object:
            """Run one attempt in a pod, and then schedule the clean-up of its Job.

            If the runner stops first, `_until_handover` releases the job and leaves the pod for the
            next runner.
            """
            adoption.mark_adoptable(job)
            attempt = PodAttempt(
                self.cluster,
                self.watches,
                self._cleaner,
                self._failures,
                self.line,
                self._app,
                handler,
                job,
            )
            try:
                return await self._until_handover(attempt.run(payload))
            except asyncio.CancelledError:
                # Stop the pod before the cancellation is reported. After the report, the broker
                # starts the flow's clean-up steps or the next waiting run, and these must not
                # overlap with the pod.
                if job.flow_id and job.cause == "cancel_requested":
                    await self._until_handover(attempt.stop())
                raise
            finally:
                await attempt.close()
                self.line.expect_room()
                if attempt.succeeded_job:
                    self._cleaner.retire_soon(attempt.succeeded_job)
                else:
                    # If the job was cancelled or has timed out, the sweep deletes its Job.
                    self._cleaner.sweep_soon()

        return run

    async def _until_handover(self, work: Coroutine[Any, Any, object]) -> object:
        task = asyncio.create_task(work)
        try:
            await asyncio.wait([task, self._stopping], return_when=asyncio.FIRST_COMPLETED)
            if not task.done():
                raise Release("the runner is stopping, and the next one will adopt the pod")
            return task.result()
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
