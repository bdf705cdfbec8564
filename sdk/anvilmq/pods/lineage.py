"""Finds the loops and graphs that enclose a step."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Awaitable, Callable, Hashable, Sequence
from functools import partial
from typing import Protocol

from anvilmq import Anvil, errors
from anvilmq.pods import attempt
from anvilmq_proto.v1.flow_service_pb2 import GetFlowRequest, GetFlowResponse

Lineage = Sequence[GetFlowResponse]
"""The nodes from a flow's root down to a step, each without its children."""


class Reader(Protocol):
    """Makes a call, or returns the result of one with the same key that started after `since`."""

    async def __call__(
        self, key: Hashable, call: Callable[[], Awaitable[GetFlowResponse]], *, since: float | None
    ) -> GetFlowResponse: ...


async def fetch(app: Anvil, read: Reader, flow_id: str, job_id: str, since: float | None = None) -> Lineage:
    """Return the nodes from a flow's root down to the job `job_id`. Raises AnvilError.

    If a node is missing or the token cannot read it, only the nodes below it are returned. `read` may reuse the result
    of a call that started after `since`.
    """
    nodes: list[GetFlowResponse] = []
    with contextlib.suppress(errors.PermissionDenied, errors.NotFound):
        while job_id:
            is_root = job_id == flow_id
            # An older broker ignores node_only, so the depth also limits the response.
            request = GetFlowRequest(job_id=job_id, depth=1, include_source=is_root, node_only=True)
            call = partial(app.client.call, GetFlowResponse, request)
            # Reading the root's source can take a scan of the flow. Nothing that a step needs from the root changes,
            # so a result of any age will do, unless the root is the job that was asked for.
            accepts_any_age = is_root and bool(nodes)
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
