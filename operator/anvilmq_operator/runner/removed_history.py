"""Deletes the finished Jobs that `podHistory` kept for a step that has been renamed or removed.

The cleaner trims a handler's history when another of its Jobs finishes, which never happens again
for such a step.
"""

from datetime import datetime
from typing import Final

import structlog

from anvilmq_operator import model
from anvilmq_operator.errors import KubeError
from anvilmq_operator.runner.cluster import Cluster
from anvilmq_pods import attempt
from anvilmq_pods.handlers import POOL_LABEL

INTERVAL_S: Final = 3_600.0
_MIN_AGE_S: Final = 86_400
"""A run pinned to an earlier revision can still run a removed step, whose pod may be needed."""

_log = structlog.get_logger("anvilmq.runner")


async def trim(cluster: Cluster) -> None:
    """Periodically delete the kept Jobs of removed steps, until cancelled."""
    while True:
        try:
            await _trim_once(cluster)
        except KubeError as error:
            _log.warning("sweep_failed", error=str(error))
        await cluster.clock.sleep(INTERVAL_S)


async def _trim_once(cluster: Cluster) -> None:
    pool = cluster.pool
    kept_jobs = await cluster.jobs(f"{POOL_LABEL}={pool.name}", attempt.KEEP, attempt.REPORTED)
    if not kept_jobs:
        return
    await cluster.read_pool()
    current_hashes = {attempt.handler_hash(pool.name, name) for _, name in cluster.handlers}
    cutoff_s = cluster.clock.wall_ms() / 1_000 - _MIN_AGE_S
    for metadata in kept_jobs:
        is_current = metadata["labels"].get(attempt.HANDLER_HASH) in current_hashes
        is_recent = datetime.fromisoformat(metadata["creationTimestamp"]).timestamp() > cutoff_s
        if is_current or is_recent or metadata["deletionTimestamp"]:
            continue
        if await _belongs_to_template(cluster, metadata["name"]):
            await cluster.delete_job(metadata, "Background")


async def _belongs_to_template(cluster: Cluster, job_name: str) -> bool:
    """Return whether a FlowTemplate owns a Job. `kubectl delete --cascade=orphan` leaves it no
    owner.
    """
    job = await cluster.find_job(job_name)
    owners = job["metadata"].get("ownerReferences", ()) if job else ()
    return any(owner["kind"] == model.FLOW_TEMPLATE for owner in owners)
