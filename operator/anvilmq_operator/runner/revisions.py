"""Finds the handler of a FlowTemplate's step in the revision that its run is pinned to."""

from typing import Any

from anvilmq import Anvil
from anvilmq.context import Job
from anvilmq.outcomes import HandlerRemoved, Release
from anvilmq_manifests import inline
from anvilmq_operator import model
from anvilmq_operator.pools import PLACEHOLDER, REVISION, revision_name
from anvilmq_operator.runner.cluster import Cluster
from anvilmq_proto.v1.job_service_pb2 import GetJobRequest, GetJobResponse


def template_of(cluster: Cluster, queue: str, name: str) -> dict[str, str] | None:
    """Return the FlowTemplate that has or had a step with this job name, if the pool serves it."""
    template, _, step = name.partition("/")
    if inline.step_target(template, step) != (queue, name):
        return None
    return next(
        (item["owner"] for (served, _), item in cluster.handlers.items() if served == queue), None
    )


async def find_handler(
    app: Anvil, cluster: Cluster, job: Job, owner: dict[str, str]
) -> dict[str, Any]:
    """Return a step's handler from the revision that its run is pinned to, or the current one if it
    is not pinned.

    A pinned run keeps the version of the FlowTemplate that it started with, whose handlers the
    operator saves in a ControllerRevision. `owner` has the template's name and UID. Raises Release,
    which requeues the job, if the operator has yet to publish the handler, and HandlerRemoved if it
    no longer exists. Also raises KubeError or AnvilError.
    """
    # Any read of the revision that starts after this time is fresh enough to reuse. Take the time
    # before calling the broker, so that jobs that start together can share one read.
    lookup_started_at = cluster.now()
    # After a handler is removed, the operator may list a dummy handler, a placeholder, so that the
    # runner keeps serving the queue. A placeholder must never run.
    current = None if PLACEHOLDER in job.name else cluster.handlers.get((job.queue, job.name))
    stored = await app.client.call(GetJobResponse, GetJobRequest(job_id=job.id))
    # Empty if the run is not pinned.
    pinned_hash = stored.pinned_spec_hashes.get(owner["name"], "")
    if pinned_hash:
        revision = await cluster.find_shared(
            REVISION, revision_name(owner["uid"], pinned_hash), since=lookup_started_at
        )
        saved_handlers = revision["data"]["handlers"] if revision else []
        for handler in saved_handlers:
            if handler["name"] == job.name:
                return {**handler, "owner": owner}
        # The revision is missing or lacks this handler. The current handler can replace it only if
        # the template still has the spec that the run is pinned to.
        return await _substitute_for_revision(cluster, job, owner, pinned_hash, current)
    if current:
        return current
    template = await cluster.kube.find(model.FLOW_TEMPLATE, cluster.pool.namespace, owner["name"])
    if template:
        _requeue_if_declared(job, owner["name"], template["spec"])
    cause = "the step's handler has been removed"
    raise HandlerRemoved(f"FlowTemplate {owner['name']}: {cause}; start a new run", permanent=True)


async def _substitute_for_revision(
    cluster: Cluster,
    job: Job,
    owner: dict[str, str],
    pinned_hash: str,
    current_handler: dict[str, Any] | None,
) -> dict[str, Any]:
    """Return the step's current handler in place of one whose saved revision was not found.

    That is possible only if the FlowTemplate still has the spec that the run is pinned to, whose
    hash is `pinned_hash`. `owner` has the template's name and UID. Raises Release, which requeues
    the job, if the operator has yet to apply the template, and otherwise HandlerRemoved.
    """
    name = owner["name"]
    template = await cluster.kube.find(model.FLOW_TEMPLATE, cluster.pool.namespace, name)
    if template:
        if template["metadata"]["uid"] != owner["uid"]:
            # The template was restored with a new UID. Revision names contain the UID, so the
            # lookup used an outdated name. Wait for the operator to publish the new UID.
            reason = f"waiting for the operator to apply the restored FlowTemplate {name}"
            raise Release(reason, delay="10s")
        has_pinned_spec = template.get("status", {}).get("appliedHash") == pinned_hash
        if has_pinned_spec:
            if current_handler:
                return current_handler
            _requeue_if_declared(job, name, template["spec"])
    cause = "the revision that this run is pinned to has been deleted"
    remedy = "start a new run"
    if template:
        remedy = "retry the run to use the template's current steps, or start a new run"
    raise HandlerRemoved(f"FlowTemplate {name}: {cause}; {remedy}", permanent=True)


def _requeue_if_declared(job: Job, template_name: str, spec: dict[str, Any]) -> None:
    """Requeue a job whose handler is missing, by raising Release, if the template declares it.

    In that case, the operator will publish the handler when it applies the template's `spec`.
    """
    declared_handlers = inline.handlers(model.FLOW_TEMPLATE, template_name, spec)
    if any(handler["name"] == job.name for handler in declared_handlers):
        reason = f"waiting for the operator to apply FlowTemplate {template_name}"
        raise Release(reason, delay="10s")
