"""Finds the handler of a FlowTemplate's step in the revision that its run is pinned to."""

from __future__ import annotations

from typing import Any

from anvilmq import Anvil
from anvilmq.context import Job
from anvilmq.manifests import inline
from anvilmq.outcomes import HandlerRemoved, Release
from anvilmq_operator import model
from anvilmq_operator.pools import PLACEHOLDER, REVISION, revision_name
from anvilmq_operator.runner.cluster import Cluster
from anvilmq_proto.v1.job_service_pb2 import GetJobRequest, GetJobResponse


def template_of(cluster: Cluster, queue: str, name: str) -> dict[str, str] | None:
    """Return the FlowTemplate that has or had a step with this job name, if the pool still serves it."""
    template, _, step = name.partition("/")
    if inline.step_target(template, step) != (queue, name):
        return None
    return next((item["owner"] for (served, _), item in cluster.handlers.items() if served == queue), None)


async def find_handler(app: Anvil, cluster: Cluster, job: Job, owner: dict[str, str]) -> dict[str, Any]:
    """Return a step's handler from the revision that its run is pinned to, or the current one if it is not pinned.

    A pinned run keeps the version of the FlowTemplate that it started with, whose handlers the
    operator saves in a ControllerRevision. `owner` has the template's name and UID. Raises Release,
    which requeues the job, if the operator has yet to publish the handler, and HandlerRemoved if it
    no longer exists. Also raises KubeError or AnvilError.
    """
    namespace = cluster.pool.namespace
    since = cluster.now()
    # A placeholder is a dummy handler that keeps a removed handler's queue in the pool. It must
    # never run.
    current = None if PLACEHOLDER in job.name else cluster.handlers.get((job.queue, job.name))
    stored = await app.client.call(GetJobResponse, GetJobRequest(job_id=job.id))
    pinned_hash = stored.pinned_spec_hashes.get(owner["name"], "")  # Empty if the run is not pinned.
    if current and not pinned_hash:
        return current
    if pinned_hash:
        revision = await cluster.find_shared(REVISION, revision_name(owner["uid"], pinned_hash), since)
        saved_handlers = revision["data"]["handlers"] if revision else []
        for handler in saved_handlers:
            if handler["name"] == job.name:
                return {**handler, "owner": owner}
    # No saved handler was found. The live template shows whether the current handler will do, or
    # whether the operator has yet to publish one.
    live = await cluster.kube.find(model.FLOW_TEMPLATE, namespace, owner["name"])
    if live and pinned_hash and live["metadata"]["uid"] != owner["uid"]:
        # A restored template has a new UID, and revisions are named after the UID.
        raise Release(f"waiting for the operator to apply the restored FlowTemplate {owner['name']}", delay="10s")
    # The template's current spec applies if the run is not pinned, or is pinned to that very spec.
    if live and pinned_hash in ("", live.get("status", {}).get("appliedHash")):
        if current and pinned_hash:
            return current  # The revision is missing, but it would have the same handler.
        if any(item["name"] == job.name for item in inline.handlers(model.FLOW_TEMPLATE, owner["name"], live["spec"])):
            raise Release(f"waiting for the operator to apply FlowTemplate {owner['name']}", delay="10s")
    if pinned_hash:
        cause = "the revision that this run is pinned to has been deleted"
    else:
        cause = "the step's handler has been removed"
    raise HandlerRemoved(f"FlowTemplate {owner['name']}: {cause}; start a new run", permanent=True)
