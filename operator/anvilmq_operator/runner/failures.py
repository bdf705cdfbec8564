"""Records a pod's failure on its Job. The pod's deletion would otherwise look like a disruption."""

import asyncio

import structlog

from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan.pods import Live
from anvilmq_operator.plan.pools import attempts
from anvilmq_operator.runner import cluster
from anvilmq_operator.runner.cluster import Cluster
from anvilmq_pods import attempt

_log = structlog.get_logger("anvilmq.runner")


class Failures:
    """Notes every failed pod that the runner sees, whether or not an attempt is following it."""

    def __init__(self, kubernetes: Cluster) -> None:
        self._cluster = kubernetes
        self._records: dict[str, str] = {}
        """The value of the FAILURE annotation, by Job name."""
        self._unsaved: set[str] = set()
        self._has_news = asyncio.Event()

    def note(self, pod: Live) -> None:
        """Remember the first failure of a Job's pod, for `run` to save. An eviction or a deletion
        is not a failure.
        """
        job_name = pod["metadata"].get("labels", {}).get(attempt.JOB_NAME)
        if job_name and job_name not in self._records and (record := attempts.failure_record(pod)):
            self._records[job_name] = record
            self._unsaved.add(job_name)
            self._has_news.set()

    def include_in(self, job: Live) -> Live:
        """Return the Job with the FAILURE annotation that was noted for it, in case it was read
        before the save.
        """
        metadata = job["metadata"]
        if (record := self._records.get(metadata["name"])) is None:
            return job
        annotations = {attempt.FAILURE: record, **metadata.get("annotations", {})}
        return {**job, "metadata": {**metadata, "annotations": annotations}}

    async def run(self) -> None:
        """Write the noted failures to their Jobs until cancelled, and repeat failed writes."""
        while True:
            await self._has_news.wait()
            self._has_news.clear()
            try:
                await self._save_all()
            except KubeError as error:
                _log.warning("sweep_failed", error=str(error))
                self._has_news.set()
                await self._cluster.clock.sleep(cluster.RETRY_S)
            # Forget a saved record unless an attempt is following its Job. A later attempt reads it
            # from the Job.
            needed = self._unsaved.union(self._cluster.followed_jobs)
            self._records = {
                name: record for name, record in self._records.items() if name in needed
            }

    async def _save_all(self) -> None:
        """Annotate each Job that has an unsaved failure. A denied or invalid patch is logged and
        not repeated.
        """
        names = set(self._unsaved)
        are_all_followed_by_attempts = names.issubset(self._cluster.followed_jobs)
        if not are_all_followed_by_attempts:
            # Some of these failures may be old, because a watch that reconnects reports failed pods
            # again. Skip the Jobs that are gone, or whose REPORTED label shows that the broker no
            # longer needs their outcome.
            unreported = await self._cluster.jobs(
                self._cluster.own_selector, f"!{attempt.REPORTED}"
            )
            self._unsaved -= names - {metadata["name"] for metadata in unreported}
        for name in names & self._unsaved:
            try:
                await self._cluster.patch_job(name, {}, {attempt.FAILURE: self._records[name]})
            except KubeError as error:
                if not (error.is_denied or error.is_invalid):
                    raise
                _log.warning("sweep_failed", kubernetes_job=name, error=str(error))
            self._unsaved.discard(name)
