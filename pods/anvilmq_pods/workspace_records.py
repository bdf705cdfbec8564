"""Records the use of a workspace on the run that owns it, and on the loops and runs between that
and a step.

These records outlive the step's own job. The broker reads them to refuse a retry that would lack
the workspace's files.
"""

import itertools
from collections import defaultdict
from typing import Final, NamedTuple

import msgspec

from anvilmq_common.workspaces import WorkspaceUse
from anvilmq_manifests import inline
from anvilmq_manifests.resources import FLOW_TEMPLATE
from anvilmq_pods.lineage import Lineage
from anvilmq_pods.workspace_scope import Scope
from anvilmq_proto.v1.worker_service_pb2 import ReportProgressRequest

_MAX_HANDLERS_BYTES: Final = 60_000
"""Leaves room for the rest of a record within the limit on a job's progress."""


class Recording(NamedTuple):
    """The records that a step stores before its pod starts.

    Attributes:
        job_ids: The loops and runs that get the record, outermost first.
        scope: The job ID of the nested run that owns the workspace, or empty if the flow does.
        handlers: By queue, the names of the jobs that mount the workspace.
    """

    job_ids: list[str]
    scope: str
    handlers: dict[str, list[str]]

    def requests(self, volume: str, keep_failed_s: int) -> list[ReportProgressRequest]:
        """Return the requests that store the record of a volume, which is identified by any
        text.
        """
        use = WorkspaceUse(volume, self.scope, keep_failed_s, self.handlers)
        text = msgspec.json.encode(use).decode()
        return [
            ReportProgressRequest(job_id=job_id, progress_json=text, without_lease=True)
            for job_id in self.job_ids
        ]


def for_step(scope: Scope, nodes: Lineage) -> Recording:
    """Return the records that a step must store. `nodes` is the path from the flow's root down to
    the step.
    """
    ancestors = [node.root.job for node in nodes[:-1]]
    is_private = scope.id != nodes[0].root.job.job_id
    # The nodes above the owner do not use its workspace. A node with a handler has its own
    # progress.
    within_scope = itertools.dropwhile(lambda job: job.job_id != scope.id, ancestors)
    job_ids = [job.job_id for job in within_scope if job.jobless]
    return Recording(job_ids, scope.id if is_private else "", _mounting_handlers(scope))


def _mounting_handlers(scope: Scope) -> dict[str, list[str]]:
    """Return the handlers of the templates around a step that mount the workspace, or none if they
    are too many.
    """
    names = defaultdict[str, list[str]](list)
    for _, _, template in scope.declarations:
        for handler in inline.handlers(
            FLOW_TEMPLATE, template["metadata"]["name"], template["spec"]
        ):
            if "workspace" in handler:
                (queue,) = handler["queues"]
                names[queue].append(handler["name"])
    if len(msgspec.json.encode(names)) > _MAX_HANDLERS_BYTES:
        return {}
    return dict(names)
