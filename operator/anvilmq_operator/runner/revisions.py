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

    `owner` identifies the step's FlowTemplate. Raises Release if the operator has yet to publish the handler, and
    HandlerRemoved if it is gone for good. Also raises KubeError or AnvilError.
    """
    namespace = cluster.pool.namespace
    since = cluster.now()
    # A placeholder only keeps its queue in the pool, and must never run.
    current = None if PLACEHOLDER in job.name else cluster.handlers.get((job.queue, job.name))
    stored = await app.client.call(GetJobResponse, GetJobRequest(job_id=job.id))
    pinned = stored.pinned_spec_hashes.get(owner["name"], "")  # Empty if the run is not pinned.
    if current and not pinned:
        return current
    if pinned and (revision := await cluster.find_shared(REVISION, revision_name(owner["uid"], pinned), since)):
        for handler in revision["data"]["handlers"]:
            if handler["name"] == job.name:
                return {**handler, "owner": owner}
    # No handler was found. The template shows whether that is only because the operator is behind.
    live = await cluster.kube.find(model.FLOW_TEMPLATE, namespace, owner["name"])
    if live and pinned and live["metadata"]["uid"] != owner["uid"]:
        raise Release(f"waiting for the operator to apply the restored FlowTemplate {owner['name']}", delay="10s")
    # The template's current spec applies if the run is not pinned, or is pinned to that very spec.
    if live and pinned in ("", live.get("status", {}).get("appliedHash")):
        if current and pinned:
            return current
        if any(item["name"] == job.name for item in inline.handlers(model.FLOW_TEMPLATE, owner["name"], live["spec"])):
            raise Release(f"waiting for the operator to apply FlowTemplate {owner['name']}", delay="10s")
    cause = (
        "the revision that this run is pinned to has been deleted" if pinned else "the step's handler has been removed"
    )
    raise HandlerRemoved(f"FlowTemplate {owner['name']}: {cause}; start a new run", permanent=True)
