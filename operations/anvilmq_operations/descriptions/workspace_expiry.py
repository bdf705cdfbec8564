"""Finds when the files of a failed run expire, for the dashboard and the operator's notices."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

from anvilmq import errors
from anvilmq.rpc import proto_values
from anvilmq_common.workspaces import parse_use
from anvilmq_operations.descriptions import flow_steps
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1.flow_service_pb2 import FlowTree
from anvilmq_proto.v1.job_service_pb2 import GetJobRequest

if TYPE_CHECKING:
    from anvilmq.admin import Admin

_UNSUCCESSFUL: Final = (types.JOB_STATE_FAILED, types.JOB_STATE_CANCELLED)
_MAX_KEEP_S: Final = 2**31
"""Any client can write a job's progress, and a far larger value would not be a valid date."""
_MAX_RUNS: Final = 10
"""The number of runs to read, which are the outer one and the nested ones that ended first."""


async def fetch_ms(admin: Admin, root: FlowTree) -> int:
    """Return when the first workspace of an unsuccessful run expires, or 0 if none is known.

    Runners before version 0.8 did not record how long they keep a workspace.
    """
    if root.job.state not in _UNSUCCESSFUL:
        return 0
    runs = [
        node.job
        for node in proto_values.walk(root)
        if flow_steps.is_graph(node) and node.job.state in _UNSUCCESSFUL
    ]
    runs.sort(key=lambda run: (run.job_id != root.job.job_id, run.finished_at_ms))
    expiries = []
    for run in runs[:_MAX_RUNS]:
        with suppress(errors.NotFound):
            # A flow's tree lacks the progress, in which the runner records the workspace.
            job = (await admin.get_job(GetJobRequest(job_id=run.job_id))).job
            use = parse_use(job.progress_json)
            if use is None or use.keep_failed_s is None:
                continue
            is_owner = job.job_id == (use.scope or job.flow_id)
            if is_owner and 0 <= use.keep_failed_s <= _MAX_KEEP_S:
                expiries.append(run.finished_at_ms + use.keep_failed_s * 1_000)
    return min(expiries, default=0)
