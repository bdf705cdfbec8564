"""Deletes the Jobs of attempts that have ended, and gives finished Jobs their TTL."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Any, Final

import structlog

from anvilmq import Anvil, errors
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan import attempts
from anvilmq_operator.pools import POOL_LABEL
from anvilmq_operator.render import attempt as render
from anvilmq_operator.render.attempt import AttemptId
from anvilmq_operator.runner.cluster import RETRY_S, Cluster, wait_for
from anvilmq_proto.v1 import job_service_pb2, types_pb2

SWEEP_S: Final = 10.0
_SETTLE_S: Final = 0.5
"""Time for the broker to record an outcome before a sweep looks at it. A sweep that is too early has no effect."""

_log = structlog.get_logger("anvilmq.runner")


class Cleaner:
    """Compares Jobs with the broker. It keeps no state of its own, so it also catches up after a restart.

    Attributes:
        held: The Jobs that this runner's handlers are following, which a sweep can skip.
    """

    def __init__(self, cluster: Cluster, app: Anvil) -> None:
        self.held: list[str] = []
        self._cluster = cluster
        self._app = app
        self._due = asyncio.Event()

    def sweep_soon(self) -> None:
        """Start a sweep early, because an attempt has ended."""
        self._due.set()

    async def run(self) -> None:
        """Sweep until cancelled."""
        while True:
            try:
                for metadata in await self._cluster.unreported_jobs(POOL_LABEL, self._cluster.pool.name):
                    if metadata["name"] not in self.held:
                        await self._sweep(metadata)
            except (KubeError, errors.AnvilError) as error:
                _log.warning("sweep_failed", error=str(error))
            await wait_for(self._due, SWEEP_S)
            await asyncio.sleep(_SETTLE_S)

    async def _sweep(self, metadata: Mapping[str, Any]) -> None:
        try:
            await self._clean_up(metadata)
        except KubeError as error:
            _log.warning("sweep_failed", kubernetes_job=metadata["name"], error=str(error))

    async def wait_for_predecessors(self, labels: Mapping[str, str], on_wait: Callable[[str], None]) -> None:
        """Wait until no Job with one of these labels is still running for an attempt that has ended.

        The broker starts a retry, the next job in a group or a replacing run without waiting for the previous pod.
        """
        for label, value in labels.items():
            for metadata in await self._cluster.unreported_jobs(label, value):
                with self._cluster.changes(metadata["name"]) as changed:
                    while await self._clean_up(metadata):
                        on_wait(f"waiting for the pod of {metadata['name']} to terminate")
                        await wait_for(changed, RETRY_S)

    async def fetch(self, job_id: str) -> types_pb2.Job:
        """Return the broker's view of a job, without its payload. Raises AnvilError."""
        request = job_service_pb2.GetJobRequest(job_id=job_id, view=types_pb2.JOB_VIEW_BASIC)
        return (await self._app.client.call(job_service_pb2.GetJobResponse, request)).job

    async def _clean_up(self, metadata: Mapping[str, Any]) -> bool:
        """Clean up a Job if its attempt has ended. Return whether it may still have a running pod that must stop."""
        kube, namespace, name = self._cluster.kube, self._cluster.pool.namespace, metadata["name"]
        try:
            attempt, ttl_s = AttemptId.of(metadata["labels"]), int(metadata["labels"][render.TTL])
        except (KeyError, ValueError):
            return False  # Someone has copied or relabelled the Job, so it is theirs.
        try:
            if attempts.is_current(attempt, await self.fetch(attempt.job_id)):
                return False
        except (errors.NotFound, errors.InvalidArgument):
            pass
        except errors.PermissionDenied as error:
            # A scheduled flow can span pools whose tokens cover different queues.
            _log.warning("job_not_readable", kubernetes_job=name, error=str(error))
            return False
        job = await self._cluster.find_job(name)
        if job is None:
            return False
        if attempts.ending(job) is not None:
            patch = {"metadata": {"labels": {render.REPORTED: "true"}}, "spec": {"ttlSecondsAfterFinished": ttl_s}}
            try:
                await kube.patch("Job", namespace, name, patch)
            except KubeError as error:
                if not error.is_not_found:
                    raise
            return False
        if "deletionTimestamp" not in job["metadata"]:
            _log.info("attempt_stopped", job_id=attempt.job_id, kubernetes_job=name)
            # Foreground deletion keeps the Job visible until its pods are gone, so that successors can wait for it.
            await kube.delete("Job", namespace, name, job["metadata"]["uid"], foreground=True)
        return True
