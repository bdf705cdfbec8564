"""Finds the dependencies of a step that may still have a pod, by asking only the broker."""

import itertools
import math
from functools import partial
from typing import Final

from anvilmq import Anvil, errors
from anvilmq_pods import predecessors
from anvilmq_pods.lineage import Lineage, Reader
from anvilmq_proto.v1.flow_service_pb2 import (
    STEP_KIND_FOR_EACH,
    STEP_KIND_UNSPECIFIED,
    FlowTree,
    GetFlowRequest,
    GetFlowResponse,
)

_MAX_CHILDREN: Final = 1_000


async def find_unsettled(
    app: Anvil, shared_read: Reader, nodes: Lineage, since: float | None
) -> set[str] | None:
    """Return the IDs of the jobs that a step depends on and whose pods may still be running.

    Those are the jobs that started but that no worker completed. The dependencies of the loops and
    templates around the step count too. Returns None if some cannot be read. Raises AnvilError.

    Args:
        nodes: The path from the flow's root down to the step.
        since: Another attempt's read is reused if it started after this time. None demands a new
            read.
    """
    trees = [node.root for node in nodes]
    results = []
    try:
        for graph, step in itertools.pairwise(trees):
            if not step.step.depends_on:
                continue
            key = ("dependencies", step.job.job_id, step.job.started_at_ms)
            read = partial(_read_dependencies, app, step, graph.job.job_id)
            # Reuse a cached read of any age for a loop or a nested template. Its dependencies
            # cannot change until it restarts, and a restart changes `key`.
            is_loop_or_template = step.job.jobless
            read_since = -math.inf if is_loop_or_template else since
            results.append(await shared_read(key, read, since=read_since))
        if _is_plain_job(trees):
            # A job that is not a step or a loop item depends on its children, if it has any.
            own_job = trees[-1].job
            subtree = await _read(app, own_job.job_id)
            results += map(predecessors.unsettled_jobs, subtree.children)
            if subtree.truncated:
                return None
    except errors.PermissionDenied, errors.NotFound:
        return None
    return _union(results)


def _is_plain_job(path: list[FlowTree]) -> bool:
    """Return whether a job is neither a step of a graph nor an item of a loop.

    `path` runs from the flow's root down to the job.
    """
    if not path:
        return False
    is_step = path[-1].step.kind != STEP_KIND_UNSPECIFIED
    is_loop_item = len(path) > 1 and path[-2].step.kind == STEP_KIND_FOR_EACH
    return not is_step and not is_loop_item


async def _read_dependencies(app: Anvil, step: FlowTree, graph_id: str) -> set[str] | None:
    """Return the IDs of the jobs in a step's dependencies whose pods may still run, or None if some
    are unknown.
    """
    siblings = predecessors.dependencies(step, await _read(app, graph_id, depth=2))
    if siblings is None:
        return None
    results = []
    for sibling in siblings:
        # The graph was read only down to its steps, so a step with children needs a read of its
        # own.
        subtree = await _read(app, sibling.job.job_id) if sibling.truncated else sibling
        results.append(predecessors.unsettled_jobs(subtree))
    return _union(results)


async def _read(app: Anvil, job_id: str, depth: int = 0) -> FlowTree:
    """Fetch the tree that starts at a job. A `depth` of 0 selects the broker's default number of
    levels.
    """
    request = GetFlowRequest(
        job_id=job_id, depth=depth, max_children=_MAX_CHILDREN, subtree_only=True
    )
    return (await app.client.call(GetFlowResponse, request)).root


def _union(results: list[set[str] | None]) -> set[str] | None:
    """Merge sets of job IDs. None stands for an unknown set, which makes the whole result
    unknown.
    """
    job_ids = set[str]()
    for result in results:
        if result is None:
            return None
        job_ids |= result
    return job_ids
