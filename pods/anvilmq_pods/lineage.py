"""Finds the loops and graphs that enclose a step."""

import contextlib
import math
from collections.abc import Awaitable, Callable, Hashable, Sequence
from functools import partial
from typing import Protocol

from anvilmq import Anvil, errors
from anvilmq_pods import attempt
from anvilmq_proto.v1.flow_service_pb2 import GetFlowRequest, GetFlowResponse

Lineage = Sequence[GetFlowResponse]
"""The nodes from a flow's root down to a step, each without its children."""


class Reader(Protocol):
    """A cache for calls to the broker, which lets the steps of a flow share their reads."""

    async def __call__[T](
        self, key: Hashable, call: Callable[[], Awaitable[T]], *, since: float | None
    ) -> T:
        """Return the result of `call`, or reuse a call with this key that started after `since`.

        If `since` is None, a new call is required.
        """
        ...


async def fetch(
    app: Anvil, read: Reader, flow_id: str, job_id: str, since: float | None = None
) -> Lineage:
    """Return the nodes from a flow's root down to the job `job_id`. Raises AnvilError.

    This follows the parents upwards from the job. If one is missing or the token cannot read it,
    only the nodes below it are returned.

    Args:
        read: Calls the broker through a cache.
        since: The cache may reuse a response that was requested after this time. None forbids that.
    """
    nodes: list[GetFlowResponse] = []
    with contextlib.suppress(errors.PermissionDenied, errors.NotFound):
        while job_id:
            is_root = job_id == flow_id
            request = GetFlowRequest(job_id=job_id, depth=1, include_source=is_root, node_only=True)
            call = partial(app.client.call, GetFlowResponse, request)
            # The root is slow to read, because it includes the flow's template and parameters. When
            # the root is only an ancestor of the requested job, callers read only its fields that
            # never change, so a cached response of any age will do.
            is_above_requested_job = bool(nodes)
            accepts_any_age = is_root and is_above_requested_job
            node = await read(("node", job_id), call, since=-math.inf if accepts_any_age else since)
            nodes.insert(0, node)
            parent_ids = node.root.job.parent_ids
            job_id = parent_ids[0] if parent_ids else ""
    return nodes


def graph_labels(lineage: Lineage) -> dict[str, str]:
    """Return a label for each enclosing nested graph that has clean-up to do."""
    return {
        f"{attempt.GRAPH}{depth}": node.root.job.job_id
        for depth, node in enumerate(lineage)
        if node.root.job.parent_ids and node.root.step.finally_timeout_ms
    }


def cleaned_graphs(lineage: Lineage) -> list[str]:
    """Return a selector for the pods of each graph whose clean-up the step is part of."""
    selectors = []
    for depth, node in enumerate(lineage[1:]):
        if node.root.step.cleanup:
            graph = lineage[depth].root.job
            label = f"{attempt.GRAPH}{depth}" if graph.parent_ids else attempt.FLOW_ID
            selectors.append(f"{label}={graph.job_id}")
    return selectors
