"""Deletes the workspaces that their runs no longer need."""

from collections import defaultdict
from collections.abc import Sequence

import structlog

from anvilmq import errors
from anvilmq_common.workspaces import DEFAULT_KEEP_FAILED_S
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan.pods import Live
from anvilmq_operator.render import workspace as render
from anvilmq_operator.runner import cleanup
from anvilmq_operator.runner.cluster import Cluster
from anvilmq_pods import attempt
from anvilmq_pods import workspace as pod_workspace

_log = structlog.get_logger("anvilmq.runner")


async def collect(cluster: Cluster, cleaner: cleanup.Cleaner) -> None:
    """Periodically delete the workspaces that are no longer needed, until cancelled."""
    while True:
        # A scope is the run whose steps share a workspace.
        jobs_by_scope = defaultdict[str, list[Live]](list)
        try:
            for metadata in await list_metadata(cluster, pod_workspace.SCOPE):
                scope_id = metadata["labels"][pod_workspace.SCOPE]
                jobs_by_scope[scope_id].append(metadata)
            for scope_id, scope_jobs in jobs_by_scope.items():
                await _delete_if_expired(cluster, cleaner, scope_id, scope_jobs)
        except (KubeError, errors.AnvilError) as error:
            _log.warning("sweep_failed", error=str(error))
        await cluster.clock.sleep(cleanup.SWEEP_S)


async def _delete_if_expired(
    cluster: Cluster, cleaner: cleanup.Cleaner, scope_id: str, scope_jobs: Sequence[Live]
) -> None:
    """Delete the workspace of the run `scope_id` if it has expired, by deleting the run's Jobs.

    `scope_jobs` has their metadata. One is a podless Job that owns the claim, which is deleted with
    it. The finished Jobs of the steps are deleted too, even if the owner is already gone, because
    Kubernetes keeps a claim for as long as a pod refers to it.
    """
    owner_name = pod_workspace.name(scope_id)
    owner = next((job for job in scope_jobs if job["name"] == owner_name), None)
    if owner is not None and not await _has_expired(cluster, cleaner, scope_id, owner):
        return
    for job in scope_jobs:
        # A step's Job must stay until its outcome has been reported to the broker.
        if job is owner or attempt.REPORTED in job["labels"]:
            await cluster.delete_job(job, "Background")


async def _has_expired(
    cluster: Cluster, cleaner: cleanup.Cleaner, scope_id: str, owner: Live
) -> bool:
    """Return whether a workspace can be deleted, and update the labels of its claim's owner Job.

    A workspace expires when its run completes or is deleted, or KEEP_FAILED seconds after the run
    fails or is cancelled. It is kept if the runner has no permission to read the run.

    Args:
        scope_id: The run's job ID in the broker.
        owner: The metadata of the Job that owns the claim.
    """
    labels = owner["labels"]
    now_ms = cluster.clock.wall_ms()
    missing_since = labels.get(render.MISSING_SINCE, "")
    keep_s = keep_failed_s(owner)
    try:
        run = await cleaner.fetch(scope_id)
    except errors.NotFound, errors.InvalidArgument:
        # A store ID identifies the broker's database.
        original_store_id = labels.get(attempt.STORE_ID)
        current_store_id = (await cleaner.store_labels()).get(attempt.STORE_ID)
        if original_store_id is None or original_store_id == current_store_id:
            return True  # The run was deleted.
        # The broker has another database, perhaps by mistake, so the run may come back. Keep the
        # claim for `keep_s` from the time that the run was first found missing.
        if missing_since.isdecimal():
            return int(missing_since) + keep_s * 1_000 <= now_ms
        await cluster.patch_job(owner["name"], {render.MISSING_SINCE: str(now_ms)})
        return False
    except errors.PermissionDenied as error:
        _log.warning("job_not_readable", kubernetes_job=owner["name"], error=str(error))
        return False
    if missing_since:  # The run has come back.
        await cluster.patch_job(owner["name"], {render.MISSING_SINCE: ""})
    if pod_workspace.has_expired(run, keep_s, now_ms):
        return True
    # If the run has finished, label its owner Job as KEPT. When a quota blocks another run, the
    # error can then suggest deleting this workspace.
    kept = "true" if run.finished_at_ms else ""
    if kept != labels.get(render.KEPT, ""):
        await cluster.patch_job(owner["name"], {render.KEPT: kept})
    return False


def keep_failed_s(owner: Live) -> int:
    """Return how long a workspace outlives a failed run, given the metadata of its owner Job."""
    keep = owner["labels"].get(render.KEEP_FAILED, "")
    return int(keep) if keep.isdecimal() else DEFAULT_KEEP_FAILED_S


async def list_metadata(cluster: Cluster, selector: str) -> list[Live]:
    listing = cluster.kube.list(
        "Job", cluster.pool.namespace, metadata_only=True, label_selector=selector
    )
    return [job["metadata"] async for job in listing]
